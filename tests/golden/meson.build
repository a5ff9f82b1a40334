test('golden',
  executable('test_golden', 'test_golden.c', link_with: store_test_lib,
    dependencies: [engine_dep, testlib_dep, check_dep, threads_dep]),
  suite: 'engine', env: {'CK_FORK': 'no', 'VARVE_GOLDEN': meson.current_source_dir() / 'data'})
