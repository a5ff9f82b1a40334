test('golden',
  executable('test_golden', 'test_golden.c', dependencies: rig_dep),
  suite: 'engine', env: {'CK_FORK': 'no', 'VARVE_GOLDEN': meson.current_source_dir() / 'data'})

test('golden-secret',
  executable('test_secret', 'test_secret.c', dependencies: [cluster_dep, testlib_dep]),
  suite: 'unit', env: test_env)

test('golden-released', import('python').find_installation('python3'),
  args: [contract_py, 'released'], depends: [varved_exe, varve_exe, varve_tool_exe],
  env: http_env, suite: 'programs', timeout: 300)

# The shared libraries cannot be linked with the static runtime of a sanitizer.
if get_option('b_sanitize') == 'none'
  test('golden-interface', import('python').find_installation('python3'),
    args: [contract_py, 'interface'],
    depends: [varved_exe, varve_exe, varve_tool_exe, varve_lib, varve_client_lib],
    env: http_env, suite: 'programs', timeout: 300)
endif
