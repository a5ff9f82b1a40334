foreach name : ['backup_pace', 'move_timing']
  test('unit-shards-' + name,
    executable('test_shards_' + name, 'test_' + name + '.c',
      dependencies: [shards_dep, testlib_dep]),
    suite: 'unit', env: test_env)
endforeach
