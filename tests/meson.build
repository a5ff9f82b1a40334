# Plain `meson test` runs the default suite: the tests in C with small budgets, and the tests in
# Python that are marked as quick. It leaves the longest ones to the gate: the suites lengthy, fuzz,
# simulation-extra and forced, and the marker lengthy. `meson test --setup full` runs all. Time
# limits only end a hang. Those of the default suite also allow for a sandbox, which may be twenty
# times as slow.
add_test_setup('quick', is_default: true,
  exclude_suites: ['python', 'mutants', 'smoke', 'lengthy', 'fuzz', 'simulation-extra',
    'forced'],
  env: {'VARVE_BUDGET': 'small'}, timeout_multiplier: 30)
add_test_setup('full', exclude_suites: ['python-quick'], timeout_multiplier: 4)

test_env = {'CK_FORK': 'no', 'VARVE_ABORT_IF_STUCK': '1'}

subdir('support/c')
subdir('unit')
subdir('bench')
subdir('engine')
subdir('simulation')
subdir('server')
subdir('cluster')
subdir('cli')
subdir('compat')
subdir('install')
subdir('fuzz')
subdir('slow')
subdir('tools')

# The tests in Python. pytest finds them, and conftest.py finds these programs beside varved.
python_needs = [varved_exe, varve_exe, varve_tool_exe, varve_bench_exe, faults_module,
  gauges_module, scarce_memory_module]
if get_option('b_sanitize') == 'none'
  python_needs += [varve_lib, varve_client_lib] # they cannot have a sanitizer's static runtime
endif
all_python_needs = python_needs + [varved_next_exe, counters_exe, lockstep_exe] + contract_exes
python_env = {
  'VARVED': varved_exe.full_path(),
  'PYTHONDONTWRITEBYTECODE': '1',
  # Large values of the clients reuse memory, instead of a new mapping for each one.
  'MALLOC_MMAP_THRESHOLD_': '1073741824',
  'MALLOC_TRIM_THRESHOLD_': '1073741824',
}
pytest = find_program('tools/pytest.sh')

# The default suite cannot end before its longest run does, so the large folders are divided.
quick_runs = {
  'cluster': ['cluster'],
  'cli-commands': ['cli/test_cli.py'],
  'cli-waits': ['cli/test_watch.py', 'cli/test_disk_pace.py'],
  'cli': ['cli', '--ignore=cli/test_cli.py', '--ignore=cli/test_watch.py',
          '--ignore=cli/test_disk_pace.py'],
  'server-routes': ['server/routes'],
  'server': ['server', '--ignore=server/routes'],
  'clients': ['clients'],
  'compat': ['compat'],
}
foreach name, paths : quick_runs
  test('python-' + name, pytest, args: ['-m', 'quick and not full_only and not lengthy', paths],
    workdir: meson.current_source_dir(), depends: python_needs, env: python_env,
    suite: 'python-quick', priority: 3, timeout: 180)
endforeach

# The tests in which many clients write at once run a second time, with eight event loops instead of
# two. The suite lengthy leaves that to the gate. This -m overrides the one that gate.sh sets.
test('python-eight-loops', pytest, args: ['-m', 'many_writers', 'server'],
  workdir: meson.current_source_dir(), depends: all_python_needs,
  env: python_env + {'VARVED_LOOPS': '8'},
  suite: ['lengthy', 'concurrent'], priority: 3, timeout: 300)

# These tests wait more than they compute, so even two cores have several at a time. But no
# other test runs beside them. Meson calls setsid for each test, and Linux then gives each the same
# share of the processors (autogroup in sched(7)): the twenty servers here would get as much as one
# test in C, and their requests would time out. A worker that crashes is not replaced, because
# pytest-xdist would then wait forever instead of reporting the failure.
test('python', pytest,
  args: ['-k', 'not races_timer', '--numprocesses=5', '--dist=loadscope', '--max-worker-restart=0',
         '--durations=10'],
  workdir: meson.current_source_dir(), depends: all_python_needs, env: python_env,
  suite: ['python', 'concurrent'], is_parallel: false, priority: -1, timeout: 900)

# The tests of requests run again on a server that takes its rare paths at random; see
# server/forced/README.md. A file stays on one worker, so that it can be replayed.
foreach mode, program : forced_exes
  test('python-forced-' + mode, pytest,
    args: ['--forced=' + mode, '-k', 'not races_timer', '--numprocesses=5', '--dist=loadfile',
           '--max-worker-restart=0', 'server/forced', 'server/routes', 'server/http', 'server/resp',
           'server/history/test_serializable.py', 'cluster/test_cluster_basics.py',
           'cluster/test_replication.py::Three', 'cluster/test_forward.py::Forwarding'],
    workdir: meson.current_source_dir(), depends: all_python_needs + [program], env: python_env,
    suite: ['forced', 'forced-' + mode], is_parallel: false, priority: -1, timeout: 900)
endforeach

# Tests that race a timer run one at a time, so that no other test can make them lose.
test('python-timers', pytest, args: ['-k', 'races_timer', '--durations=10'],
  workdir: meson.current_source_dir(), depends: all_python_needs, env: python_env,
  suite: ['python', 'concurrent', 'timers'], is_parallel: false, priority: -2, timeout: 1500)
