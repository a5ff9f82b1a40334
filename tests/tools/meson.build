# Not in parallel with other tests: some mutants only have an effect while a store is busy.
mutation_testing = [files('mutation_testing.py'), meson.project_build_root()]
python3 = import('python').find_installation('python3')
test('mutants', python3, args: [mutation_testing, '--tests-in=c'], suite: 'mutants',
  env: {'PYTHONDONTWRITEBYTECODE': '1'}, timeout: 900, is_parallel: false)

# Most of these tests race a timer, and need the tools of the tests that are marked integration.
test('mutants-python', python3, args: [mutation_testing, '--tests-in=python'],
  suite: ['mutants', 'mutants-python', 'timers'],
  env: {'PYTHONDONTWRITEBYTECODE': '1'}, timeout: 900, is_parallel: false)
