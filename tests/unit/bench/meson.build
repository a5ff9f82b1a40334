# varve-bench: its components, and every workload on every engine.
foreach name : ['generator', 'options', 'pace', 'workload']
  test('unit-bench-' + name,
    executable('test_bench_' + name, 'test_' + name + '.c',
      dependencies: [bench_dep, testlib_dep]),
    suite: name == 'workload' ? ['bench', 'concurrent'] : 'bench', env: test_env)
endforeach

foreach engine : ['varve', 'leveldb', 'rocksdb', 'lmdb']
  test('bench-smoke-' + engine, import('python').find_installation('python3'),
    args: [files('smoke.py'), varve_bench_exe, engine,
      engine in bench_engines ? 'built' : 'absent'],
    env: {'PYTHONDONTWRITEBYTECODE': '1'},
    suite: ['bench', 'smoke'], timeout: 120)
endforeach
