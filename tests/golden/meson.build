test('golden',
  executable('test_golden', 'test_golden.c', dependencies: rig_dep),
  suite: 'engine', env: {'CK_FORK': 'no', 'VARVE_GOLDEN': meson.current_source_dir() / 'data'})
