# The libraries that are installed. The shared ones show only what VARVE_API marks, with a version.
# The static ones are a single object each, in which all other names are made local, so that none of
# them can clash with a name of the program that embeds it. The names of statuses are weak: both
# libraries have them.
exports_map = files('exports.map')
export_args = ['-Wl,--version-script=' + meson.current_source_dir() / 'exports.map']
# With link-time optimisation, gcc would leave intermediate code, whose names objcopy cannot change.
lto_output_args = cc.get_id() == 'gcc' ? ['-flinker-output=nolto-rel'] : []
archive_command = ['sh', '-euc',
  'out=$1 objcopy=$2 ar=$3; shift 3; "$@" -o "$out.o"; ' +
  '"$objcopy" --localize-hidden --wildcard --weaken-symbol="varve_status_*" "$out.o"; ' +
  'rm -f "$out"; "$ar" rcsD "$out" "$out.o"; rm "$out.o"',
  'sh', '@OUTPUT@', find_program('objcopy'), find_program('ar'),
  cc.cmd_array(), lto_output_args, '-r', '-nostdlib', '-Wl,--whole-archive', '@INPUT@']

# On its own, varve installs both kinds of library. As a subproject, it follows default_library.
library_kind = meson.is_subproject() ? get_option('default_library') : 'both'
has_shared = library_kind != 'static'
has_static = library_kind != 'shared'
# As with installed headers, a parent project's warning flags don't apply to them.
parent_inc = include_directories('../../include', is_system: true)

# libvarve: the engine and all below it.
varve_parts = [base_lib, os_lib, format_lib, engine_lib]
varve_needs = [xxhash_dep, lz4_dep, zstd_dep, threads_dep, math_dep]
varve_lib = shared_library('varve', link_whole: varve_parts, dependencies: varve_needs,
  link_args: export_args, link_depends: exports_map,
  version: meson.project_version(), soversion: '0',
  build_by_default: has_shared, install: has_shared)

varve_archive = custom_target('libvarve.a', input: varve_parts, output: 'libvarve.a',
  command: archive_command, install: has_static, install_dir: get_option('libdir'))

import('pkgconfig').generate(varve_lib, name: 'varve', filebase: 'varve',
  description: 'Ordered, durable key-value store in a directory',
  requires_private: [xxhash_dep, lz4_dep, zstd_dep], libraries_private: [math_dep])

libraries = {'varve': {'shared': varve_lib, 'static': varve_archive, 'needs': varve_needs}}

# libvarve-client: the interface of the service, without the engine.
if not get_option('library_only')
  varve_client_parts = [base_lib, os_lib, json_lib, transport_lib, client_lib]
  varve_client_needs = [dependency('libcurl'), dependency('jansson'), b64_dep, xxhash_dep,
    threads_dep, math_dep]
  varve_client_lib = shared_library('varve-client', link_whole: varve_client_parts,
    dependencies: client_deps, link_args: export_args, link_depends: exports_map,
    version: meson.project_version(), soversion: '0',
    build_by_default: has_shared, install: has_shared)

  varve_client_archive = custom_target('libvarve-client.a', input: varve_client_parts,
    output: 'libvarve-client.a', command: archive_command, install: has_static,
    install_dir: get_option('libdir'))

  import('pkgconfig').generate(varve_client_lib, name: 'varve-client', filebase: 'varve-client',
    description: 'Client of varved, the ordered, durable key-value store',
    requires_private: ['libcurl', 'jansson'], libraries_private: ['-lb64', math_dep])

  libraries += {'varve-client':
    {'shared': varve_client_lib, 'static': varve_client_archive, 'needs': varve_client_needs}}
endif

# What dependency('varve') and dependency('varve-client') return in a parent project.
foreach name, built : libraries
  shared_dep = declare_dependency(link_with: built['shared'], include_directories: parent_inc)
  static_dep = declare_dependency(link_with: built['static'], include_directories: parent_inc,
    dependencies: built['needs'])
  default_dep = has_shared ? shared_dep : static_dep
  # For wraps and fallbacks that name a variable: varve_dep and varve_client_dep.
  set_variable(name.underscorify() + '_dep', default_dep)

  if library_kind == 'both' and meson.version().version_compare('>= 0.60')
    # The first call also answers a parent that doesn't specify `static`.
    meson.override_dependency(name, shared_dep, static: false)
    meson.override_dependency(name, static_dep, static: true)
  else
    meson.override_dependency(name, default_dep)
  endif
endforeach
