check_dep = declare_dependency(dependencies: dependency('check'),
  link_with: static_library('mark-point', 'mark_point.c'), link_args: '-Wl,--wrap=_mark_point')

# clang checks the locks only in src. Tests look into guarded members without their locks, while no
# other thread runs.
unchecked_locks_args = cc.get_supported_arguments('-Wno-thread-safety')

simulated_disk_sources = files('crash_cut.c', 'crash_env.c', 'crash_fs.c', 'fault_env.c', 'must.c')
testlib_lib = static_library('varve-testlib', simulated_disk_sources,
  files('fake_clock.c', 'kernel.c', 'model.c', 'suite.c', 'suite_main.c', 'tmpdir.c'),
  c_args: unchecked_locks_args, include_directories: lib_inc, dependencies: [os_dep, check_dep])
testlib_dep = declare_dependency(link_with: testlib_lib, dependencies: [os_dep, check_dep],
  include_directories: include_directories('.'),
  compile_args: unchecked_locks_args + get_option('test_args'),
  link_args: get_option('test_link_args'))

http_client_dep = declare_dependency(link_with: static_library('http-client', 'http_client.c'),
  include_directories: include_directories('.'))

# These are preloaded into the daemon, so they are built without a sanitizer.
faults_module = shared_module('faults', 'faults.c', name_prefix: '',
  c_args: ['-fvisibility=default'], override_options: ['b_sanitize=none'])
gauges_module = shared_module('gauges', 'gauges.c', name_prefix: '',
  c_args: ['-fvisibility=default', '-fno-builtin', '-U_FORTIFY_SOURCE'],
  override_options: ['b_sanitize=none'])
scarce_memory_module = shared_module('scarce_memory', 'scarce_memory.c', name_prefix: '',
  c_args: ['-fvisibility=default', '-fno-builtin'], override_options: ['b_sanitize=none'])
