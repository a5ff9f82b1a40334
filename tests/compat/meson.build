golden_lib = static_library('golden', 'golden.c', dependencies: rig_dep,
  c_args: '-DGOLDEN_DIR="@0@"'.format(meson.current_source_dir() / 'data'))
golden_dep = declare_dependency(link_with: golden_lib, include_directories: '.',
  dependencies: rig_dep)

test('golden',
  executable('test_golden', 'test_golden.c', dependencies: golden_dep),
  suite: 'engine', env: test_env)

test('golden-conversion',
  executable('test_conversion', 'test_conversion.c', dependencies: golden_dep),
  suite: ['engine', 'crash'], env: test_env, timeout: 300)

test('golden-secret',
  executable('test_secret', 'test_secret.c', dependencies: [secret_dep, testlib_dep]),
  suite: 'unit', env: test_env)
