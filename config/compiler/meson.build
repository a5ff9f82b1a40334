# The compiler, and the flags of all targets.
cc = meson.get_compiler('c')
if cc.sizeof('void *') != 8 or host_machine.endian() != 'little'
  error('varve needs a 64-bit, little-endian machine, such as amd64 or arm64.')
endif
if not cc.version().version_compare(cc.get_id() == 'clang' ? '>= 19' : '>= 16')
  error('varve needs GCC 16 or later, or clang 19 or later, but the compiler is @0@ @1@.'.format(
    cc.get_id(), cc.version()), 'Set CC to choose another one.')
endif

# A parent project's options can replace our default_options; which ones do depends on the version
# of Meson. These flags follow Meson's own on the command line, and apply only to our sources.
if meson.is_subproject()
  add_project_arguments(
    '--std=gnu2x', # Meson warns about the spelling with one hyphen
    '-UNDEBUG', # as b_ndebug=false
    '-Wno-pedantic', # we use GNU extensions
    '-Wno-error', # the parent can't fix a warning that its compiler or flags find here
    language: 'c')
endif

add_project_arguments(cc.get_supported_arguments([
    '-D_GNU_SOURCE',
    '-fno-strict-aliasing',
    '-fvisibility=hidden',
    '-Wshadow', '-Wstrict-prototypes', '-Wmissing-prototypes', '-Wpointer-arith',
    '-Wundef', '-Wvla', '-Wformat=2', '-Wno-unused-parameter',
    '-Wno-missing-field-initializers',
  ]), language: 'c')
# Makes enum varve_status [[nodiscard]]. Project arguments reach neither a parent project nor the
# pkg-config files, so users' programs are not affected.
add_project_arguments('-DVARVE_OWN_BUILD', language: 'c')
# clang 19 checks the locks; see src/os/README.md. Without the second flag, it would take a lock
# that is reached through a local pointer for another one. clang 22 can't do this check, because it
# reports each use of a lock in a GUARDED struct as an unlocked read.
if cc.get_id() == 'clang' and cc.version().version_compare('< 20')
  add_project_arguments('-Wthread-safety', '-Wno-thread-safety-precise', language: 'c')
endif
if get_option('optimization') in ['2', '3']
  add_project_arguments(cc.get_supported_arguments([
      # A short loop that crosses a cache line can take twice as long. Without alignment, unrelated
      # changes move code and so change the speed of scans by ten percent.
      '-falign-functions=32', '-falign-loops=64',
      # Copying a slice as one vector waits for the two stores that have just written it.
      '-fno-tree-slp-vectorize',
      # `rep stos` takes longer to start than memset needs for a small struct.
      '-mstringop-strategy=libcall',
      '-fno-plt',
    ]), language: 'c')
endif

# Hardening, in every build. tests/install/hardened.sh looks for it in the programs and libraries.
add_project_arguments(
  cc.get_supported_arguments(['-fstack-protector-strong', '-fstack-clash-protection']),
  language: 'c')
add_project_link_arguments('-Wl,-z,relro,-z,now', language: 'c')
# Fortified functions need the optimiser, and a sanitizer does not see what they access. If the
# compiler or the packager has chosen a level, that stays: a second definition would be a warning.
is_fortified = (get_option('optimization') not in ['plain', '0']
  and get_option('b_sanitize') == 'none')
if is_fortified and cc.get_define('_FORTIFY_SOURCE', args: '-O2') == ''
  add_project_arguments('-D_FORTIFY_SOURCE=2', language: 'c')
endif

add_project_arguments('-DVARVE_VERSION_TEXT="@0@"'.format(meson.project_version()), language: 'c')
