# The deterministic simulation; see README.md. It has one real thread, so ThreadSanitizer would find
# nothing in it. musl lacks the functions with which it switches stacks.
contract_exes = [] # for a test in Python
if get_option('b_sanitize').contains('thread') or not cc.has_function('makecontext')
  subdir_done()
endif

# The simulator defines the functions of os/mutex.h, os/thread.h and os/clock.h, so the linker does
# not take them from varve's libraries. Calls of the following are redirected to it.
redirected = ['pthread_join', 'pthread_self', 'pthread_setname_np', 'nice', 'getrandom',
  'env_posix', 'env_files_max',
  'malloc', 'calloc', 'realloc', 'aligned_alloc', 'strdup', 'pages_alloc']
foreach operation : ['load', 'store', 'exchange', 'compare_exchange', 'fetch_add', 'fetch_sub',
                     'fetch_or', 'fetch_and']
  foreach bytes : [1, 2, 4, 8]
    redirected += '__atomic_@0@_@1@'.format(operation, bytes)
  endforeach
endforeach

simulator_inc = [lib_inc, include_directories('simulator', '../support/c')]
simulator_lib = static_library('simulator', 'simulator/atomics.c', 'simulator/locks.c',
  'simulator/machine.c', 'simulator/runner.c', 'simulator/scheduler.c',
  objects: testlib_lib.extract_objects(simulated_disk_sources),
  c_args: [unchecked_locks_args, '-Wno-missing-prototypes'], include_directories: simulator_inc,
  dependencies: xxhash_dep)
simulator_dep = declare_dependency(link_whole: simulator_lib, include_directories: simulator_inc,
  compile_args: unchecked_locks_args + get_option('test_args'),
  link_args: [get_option('test_link_args'), '-Wl,--wrap=' + ',--wrap='.join(redirected)])

# Each scenario has two programs. One is linked with the very libraries that varved has. For the
# other, whose name ends in _tiny, the sources are compiled again: with tiny thresholds, and with a
# call of the simulator for each atomic operation. Only gcc can do that.
has_tiny_build = cc.has_argument('-fno-inline-atomics')
if has_tiny_build
  tiny_args = ['-DVARVE_TINY_THRESHOLDS', '-fno-inline-atomics']
  tiny_deps = [base_dep, threads_dep, lz4_dep, zstd_dep]
  tiny_engine_lib = static_library('tiny-engine', os_sources, format_sources, engine_sources,
    c_args: [tiny_args, '-O1', '-w'], dependencies: tiny_deps)
  tiny_engine_dep = declare_dependency(link_with: tiny_engine_lib, compile_args: tiny_args,
    dependencies: tiny_deps)
endif

scenario_exes = []
subdir('engine')
subdir('cluster')

# The default suite leaves out simulation-extra, to avoid compiling the engine twice.
foreach program : scenario_exes
  suites = ['simulation'] + (program.name().endswith('_tiny') ? ['simulation-extra'] : [])
  test(program.name(), program, suite: suites, env: test_env, timeout: 300, priority: 2)
endforeach
test('simulation-replays', find_program('replays_equally.sh'), args: ['2', scenario_exes],
  suite: ['simulation', 'simulation-extra'], timeout: 300)
