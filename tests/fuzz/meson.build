# Fuzz targets that run as tests: driver.c has the main function, runs the seeds and the inputs in
# corpus/, and mutates them. With -Dfuzzer=true clang's libFuzzer replaces driver.c
# (tests/long/fuzz.sh).
fs = import('fs')
fuzz_inc = include_directories('../unit/format')
fuzz_deps = [service_dep, offsite_dep, cluster_parts_dep, format_dep, testlib_dep]
fuzz_lib = static_library('fuzz', get_option('fuzzer') ? [] : ['driver.c'], 'responses.c', 'fuzz.c',
  'fix_checksums.c', '../unit/format/small_files.c',
  include_directories: fuzz_inc, dependencies: fuzz_deps)
foreach name : ['batch', 'block', 'current', 'live', 'manifest', 'sstable', 'wal', 'store', 'body',
    'target', 'headers', 'settings', 'commands', 'etcd', 'entry', 'download', 'slot_map',
    'move_page', 'bucket']
  test('fuzz-' + name,
    executable('fuzz_' + name, 'fuzz_' + name + '.c',
      link_with: fuzz_lib, include_directories: fuzz_inc,
      link_args: get_option('fuzzer') ? '-fsanitize=fuzzer' : [],
      dependencies: fuzz_deps + (name in ['store', 'entry'] ? [rig_dep] : [])),
    args: fs.exists('corpus' / name) ? files('corpus' / name) : [],
    suite: 'fuzz', env: test_env)
endforeach
