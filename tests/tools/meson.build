# Not in parallel with other tests: some of the bugs only have an effect while a store is busy.
test('seeded-bugs', import('python').find_installation('python3'),
  args: [files('seeded_bugs.py'), meson.project_build_root()],
  suite: 'seeded', env: {'PYTHONDONTWRITEBYTECODE': '1'}, timeout: 900, is_parallel: false)
