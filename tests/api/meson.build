# Tests of api/ and config/ with third-party tools. Tests whose tool is not installed are skipped,
# except those of the recipes and the clients.
if is_variable('varved_exe')
  foreach name : ['documents', 'collection', 'requests', 'metrics', 'recipes', 'clients',
      'holders', 'packages', 'release']
    test('api-' + name, import('python').find_installation('python3'),
      args: [files('run.py'), name],
      depends: [varved_exe, varve_exe],
      env: http_env,
      suite: 'api',
      timeout: 300)
  endforeach
  test('api-console', import('python').find_installation('python3'),
    args: [contract_py, 'console'],
    depends: [varved_exe, varve_tool_exe, faults_module],
    env: http_env,
    suite: 'api',
    timeout: 300)
endif
