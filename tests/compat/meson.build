test('golden',
  executable('test_golden', 'test_golden.c', dependencies: rig_dep),
  suite: 'engine', env: {'CK_FORK': 'no', 'VARVE_GOLDEN': meson.current_source_dir() / 'data'})

test('golden-secret',
  executable('test_secret', 'test_secret.c', dependencies: [secret_dep, testlib_dep]),
  suite: 'unit', env: test_env)
