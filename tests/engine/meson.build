# These tests also run under ThreadSanitizer.
concurrent_tests = ['entry_tree', 'memtable', 'block_cache', 'table_cache', 'commit', 'db',
  'concurrent', 'snapshot', 'checkpoint', 'backup', 'manual', 'removal', 'clock', 'counters',
  'stalls', 'damage', 'full_disk_callers', 'shared', 'partitions']

# Components of the engine, each on its own.
engine_test_lib = static_library('engine-test', 'array_iterator.c', 'table_files.c',
  'unsteady_iterator.c', dependencies: [engine_dep, testlib_dep])
foreach name : ['entry_tree', 'entry_tree_steps', 'memtable', 'merge_iterator', 'version',
                'manifest_replay', 'block_cache', 'table_cache', 'db_iterator', 'replay_buffer',
                'commit']
  test('engine-' + name,
    executable('test_engine_' + name, 'test_' + name + '.c', link_with: engine_test_lib,
      dependencies: [engine_dep, testlib_dep, check_dep, threads_dep]),
    suite: name in concurrent_tests ? ['engine', 'concurrent'] : 'engine', env: test_env,
    timeout: 120)
endforeach

# Whole stores.
store_test_lib = static_library('store-test', 'full_disk_rig.c', 'plan_sim.c',
  'plan_text.c', 'recovery_rig.c', 'store_rig.c',
  dependencies: [engine_dep, testlib_dep])
foreach name, suite : {'orders': 'engine', 'planner': 'engine', 'expiry': 'engine',
  'garbage': 'engine', 'clock': 'engine', 'db': 'engine', 'recovery': 'engine',
  'recovery_files': 'engine', 'recovery_switch': 'engine', 'bytes': 'bytes',
  'full_disk': 'engine', 'full_disk_callers': 'engine',
  'full_disk_memtables': 'engine', 'full_disk_kills': 'engine', 'sweep': 'engine',
  'faults': 'engine', 'concurrent': 'engine', 'compaction': 'engine',
  'snapshot': 'engine', 'removal': 'engine', 'options': 'engine', 'cached': 'engine',
  'manual': 'engine', 'rereads': 'engine', 'counters': 'engine', 'stalls': 'engine',
  'stats': 'engine', 'store_dir': 'engine', 'forms': 'engine', 'shared': 'engine',
  'memory': 'engine', 'partitions': 'engine', 'damage': 'engine'}
  test('engine-' + name,
    executable('test_engine_' + name, 'test_' + name + '.c', link_with: store_test_lib,
      dependencies: [engine_dep, testlib_dep, check_dep, threads_dep]),
    suite: name in concurrent_tests ? [suite, 'concurrent'] : suite, env: test_env, timeout: 300,
    priority: name in ['bytes', 'faults'] ? 2 : 0)
endforeach
test('engine-alloc',
  executable('test_engine_alloc', 'test_alloc.c', link_with: store_test_lib,
    dependencies: [engine_dep, testlib_dep, check_dep, threads_dep],
    link_args: ['-Wl,--wrap=malloc', '-Wl,--wrap=calloc', '-Wl,--wrap=realloc',
      '-Wl,--wrap=aligned_alloc', '-Wl,--wrap=strdup']),
  suite: 'engine', env: test_env, timeout: 300, priority: 2)

test('engine-gaps',
  executable('test_engine_gaps', 'test_gaps.c', link_with: store_test_lib,
    dependencies: [engine_dep, testlib_dep, check_dep, threads_dep],
    link_args: ['-Wl,--wrap=fsync', '-Wl,--wrap=fdatasync', '-Wl,--wrap=linkat',
      '-Wl,--wrap=fcntl64', '-Wl,--wrap=flock', '-Wl,--wrap=preadv64v2']),
  suite: 'engine', env: test_env, timeout: 300)

test('engine-repair',
  executable('test_engine_repair', 'test_repair.c', 'repair_rig.c', link_with: store_test_lib,
    dependencies: [engine_dep, testlib_dep, check_dep, threads_dep]),
  suite: 'engine', env: test_env, timeout: 300)

# Copies of stores.
copy_test_lib = static_library('copy-test', 'copy_rig.c', link_with: store_test_lib,
  dependencies: [engine_dep, testlib_dep])
foreach name : ['checkpoint', 'copying', 'backup', 'backup_salvage', 'lineage']
  test('engine-' + name,
    executable('test_engine_' + name, 'test_' + name + '.c', link_with: copy_test_lib,
      dependencies: [engine_dep, testlib_dep, check_dep, threads_dep]),
    suite: name in concurrent_tests ? ['engine', 'concurrent'] : 'engine', env: test_env,
    timeout: 300)
endforeach
foreach name : ['background', 'compactions', 'recovery_alone']
  test('engine-' + name,
    executable('test_engine_' + name, 'test_' + name + '.c',
      link_with: [engine_test_lib, store_test_lib],
      dependencies: [engine_dep, testlib_dep, check_dep, threads_dep]),
    suite: 'engine', env: test_env, timeout: 300)
endforeach
test('engine-conditions',
  executable('test_engine_conditions', 'test_conditions.c',
    dependencies: [engine_dep, testlib_dep, check_dep, threads_dep]),
  suite: ['engine', 'concurrent'], env: test_env, timeout: 300)
test('tool',
  executable('test_tool', 'test_tool.c', link_with: copy_test_lib,
    dependencies: [engine_dep, testlib_dep, check_dep, threads_dep, dependency('jansson')]),
  suite: 'engine', env: {'CK_FORK': 'no', 'VARVE_TOOL': varve_tool_exe.full_path()},
  depends: varve_tool_exe, timeout: 300)

test('engine-recovers',
  executable('test_engine_recovers', 'test_recovers.c',
    dependencies: [engine_dep, testlib_dep, check_dep, threads_dep]),
  suite: ['engine', 'concurrent'], env: test_env, timeout: 300)

# Programs that the show scripts run with full sizes.
executable('expire_many', 'expire_many.c',
  dependencies: [engine_dep, testlib_dep])
executable('get_cost', 'get_cost.c',
  dependencies: [engine_dep, testlib_dep])
