test('unit-shards-move_timing',
  executable('test_shards_move_timing', 'test_move_timing.c',
    dependencies: [shards_dep, testlib_dep]),
  suite: 'unit', env: test_env)
