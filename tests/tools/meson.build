# Not in parallel with other tests: some of the bugs only have an effect while a store is busy.
seeded_bugs = [files('seeded_bugs.py'), meson.project_build_root()]
python3 = import('python').find_installation('python3')
test('seeded-bugs', python3, args: [seeded_bugs, '--tests-in=c'], suite: 'seeded',
  env: {'PYTHONDONTWRITEBYTECODE': '1'}, timeout: 900, is_parallel: false)

# Most of these tests race a timer, and need the tools of the tests that are marked integration.
test('seeded-bugs-python', python3, args: [seeded_bugs, '--tests-in=python'],
  suite: ['seeded', 'seeded-python', 'timers'],
  env: {'PYTHONDONTWRITEBYTECODE': '1'}, timeout: 900, is_parallel: false)
