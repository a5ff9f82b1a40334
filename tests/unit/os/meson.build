foreach name : ['arena', 'crash_cut', 'crash_env', 'crash_posix', 'env_posix', 'fault_env',
    'lock_lease', 'mmap_window', 'log', 'model', 'mutex', 'subprocess', 'thread_pool']
  test('unit-os-' + name,
    executable('test_os_' + name, 'test_' + name + '.c', dependencies: [testlib_dep]),
    suite: (name in ['mutex', 'thread_pool', 'crash_env', 'lock_lease']
      ? ['unit', 'concurrent'] : 'unit'),
    env: test_env)
endforeach
test('unit-os-writeback',
  executable('test_os_writeback', 'test_writeback.c', dependencies: [testlib_dep],
    link_args: ['-Wl,--wrap=sync_file_range,--wrap=monotonic_us,--wrap=fstat64']),
  suite: 'unit', env: test_env)
