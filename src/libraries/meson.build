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

# libvarve: the engine and all below it.
varve_parts = [base_lib, os_lib, format_lib, engine_lib]
varve_lib = shared_library('varve', link_whole: varve_parts,
  dependencies: [xxhash_dep, lz4_dep, zstd_dep, threads_dep],
  link_args: export_args, link_depends: exports_map,
  version: meson.project_version(), soversion: '0', install: true)

varve_archive = custom_target('libvarve.a', input: varve_parts, output: 'libvarve.a',
  command: archive_command, install: true, install_dir: get_option('libdir'))

import('pkgconfig').generate(varve_lib, name: 'varve', filebase: 'varve',
  description: 'Ordered, durable key-value store in a directory',
  requires_private: [xxhash_dep, lz4_dep, zstd_dep], libraries_private: [math_dep])

if get_option('library_only')
  subdir_done()
endif

# libvarve-client: the interface of the service, without the engine.
varve_client_parts = [base_lib, os_lib, json_lib, client_lib]
varve_client_lib = shared_library('varve-client', link_whole: varve_client_parts,
  dependencies: client_deps, link_args: export_args, link_depends: exports_map,
  version: meson.project_version(), soversion: '0', install: true)

varve_client_archive = custom_target('libvarve-client.a', input: varve_client_parts,
  output: 'libvarve-client.a', command: archive_command, install: true,
  install_dir: get_option('libdir'))

import('pkgconfig').generate(varve_client_lib, name: 'varve-client', filebase: 'varve-client',
  description: 'Client of varved, the ordered, durable key-value store',
  requires_private: ['libcurl', 'jansson'], libraries_private: ['-lb64', math_dep])
