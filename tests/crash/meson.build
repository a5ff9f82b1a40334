# Power cuts. For kills of the daemon, see tests/daemon/history.
test('power-cut',
  executable('test_power_cut', 'test_power_cut.c', dependencies: rig_dep),
  suite: 'crash', env: test_env, timeout: 900, priority: 2)
# Not in parallel with other tests: some of the bugs only have an effect while a store is busy.
test('seeded-bugs', import('python').find_installation('python3'),
  args: [files('seeded_bugs.py'), meson.project_build_root()],
  suite: 'seeded', env: {'PYTHONDONTWRITEBYTECODE': '1'}, timeout: 900, is_parallel: false)
