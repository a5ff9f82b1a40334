foreach name : ['node_clock', 'snapshot_transfer', 'grpc', 'proposal_queue', 'disk_headroom',
    'trim', 'submit', 'join_state_machine', 'watchdog', 'etcd_dir']
  test('unit-cluster-' + name,
    executable('test_cluster_' + name, 'test_' + name + '.c',
      link_args: name == 'snapshot_transfer' ? ['-Wl,--wrap=fsync'] : [],
      dependencies: [cluster_parts_dep, testlib_dep]),
    suite: 'unit', env: test_env)
endforeach
