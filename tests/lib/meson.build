testlib_lib = static_library('varve-testlib',
  files('crash_cut.c', 'crash_env.c', 'crash_fs.c', 'fake_clock.c', 'fault_env.c', 'model.c',
    'must.c', 'suite.c', 'suite_main.c', 'tmpdir.c'),
  include_directories: lib_inc, dependencies: [os_dep, check_dep])
testlib_dep = declare_dependency(link_with: testlib_lib, dependencies: [os_dep, check_dep],
  include_directories: include_directories('.'), compile_args: get_option('test_args'),
  link_args: get_option('test_link_args'))
