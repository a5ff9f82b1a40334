foreach name : ['clock', 'snapshot_transfer', 'grpc', 'queue', 'headroom', 'trim',
    'join_state', 'watchdog']
  test('unit-cluster-' + name,
    executable('test_cluster_' + name, 'test_' + name + '.c',
      dependencies: [cluster_parts_dep, testlib_dep]),
    suite: 'unit', env: test_env)
endforeach
