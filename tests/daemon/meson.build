# Black-box tests of the real daemon over HTTP, and the C clients, which the scripts use too.
http_client_lib = static_library('http-client', 'client.c')
counters_exe = executable('counters', 'load/counters.c', link_with: http_client_lib,
  dependencies: threads_dep)
lockstep_exe = executable('lockstep', 'load/lockstep.c', link_with: http_client_lib,
  dependencies: threads_dep)
executable('load_verify', 'load/load_verify.c', link_with: http_client_lib,
  dependencies: dependency('jansson'))

# Preloaded into the daemon, so it is built without a sanitizer.
faults_module = shared_module('faults', 'faults.c', name_prefix: '',
  c_args: ['-fvisibility=default'], override_options: ['b_sanitize=none'])

contract_py = files('contract.py')
if is_variable('varved_exe')
  # The next release, as far as a rolling upgrade is concerned: its format is one higher.
  varved_next_exe = executable('varved-next',
    files('../../src/programs/varved.c', '../../src/format/version.c'),
    c_args: '-DFORMAT_VERSION=(FORMAT_VERSION_OLDEST + 1)', dependencies: service_dep,
    link_with: commit_lib)
  http_env = environment({
    'VARVED': varved_exe.full_path(),
    'VARVED_NEXT': varved_next_exe.full_path(),
    'VARVE': varve_exe.full_path(),
    'VARVE_TOOL': varve_tool_exe.full_path(),
    'COUNTERS': counters_exe.full_path(),
    'LOCKSTEP': lockstep_exe.full_path(),
    'FAULTS': faults_module.full_path(),
    'PYTHONDONTWRITEBYTECODE': '1',
    # Large values of the clients reuse memory, instead of a new mapping for each one.
    'MALLOC_MMAP_THRESHOLD_': '1073741824',
    'MALLOC_TRIM_THRESHOLD_': '1073741824',
  })
  http_tls_env = http_env
  http_tls_env.set('VARVED_TLS', '1')
  # Tests with many clients or concurrent work also run under ThreadSanitizer.
  http_concurrent = ['linear', 'faults', 'load', 'scan', 'batch', 'admin', 'process', 'reload',
    'log', 'commands', 'entrances', 'cluster', 'slots', 'forward',
    'changes', 'raw', 'counters', 'touch',
    'caches',
    'quotas']
  # The tests with the largest values take long and use only one client, so they run on their own.
  http_parts = {
    'batch': ['batch.Batch'],
    'batch-largest': ['batch.Largest'],
  }
  # These take longest, so they start first.
  http_long = ['limits', 'process', 'protocol', 'scan', 'tls', 'wire', 'batch-largest', 'load',
    'linear', 'faults', 'quotas', 'cluster', 'forward', 'caches', 'commands']
  foreach name : http_concurrent + ['batch-largest', 'range', 'protocol', 'limits', 'checker',
      'browser', 'ui', 'fields', 'flags', 'reads', 'refusals', 'wire', 'keys', 'values',
      'conditional', 'expiry', 'delete_range', 'access', 'prefix', 'backup', 'tls', 'full_disk',
      'times', 'large_values', 'public']
    test('daemon-' + name, import('python').find_installation('python3'),
      args: [contract_py] + http_parts.get(name, [name]),
      depends: [varved_exe, varve_tool_exe, counters_exe, lockstep_exe, faults_module],
      env: http_env,
      suite: name in http_concurrent ? ['daemon', 'concurrent'] : 'daemon',
      priority: name in http_long ? 2 : 1,
      timeout: 300)
  endforeach
  # Three etcds and three daemons, for about a minute.
  test('daemon-machines', import('python').find_installation('python3'),
    args: [contract_py, 'machines'],
    depends: [varved_exe, faults_module],
    env: http_env,
    suite: 'api',
    priority: 2,
    timeout: 300)
  # These mostly wait for etcd. The first one has each thread of a node with an etcd of its own.
  foreach name, suite : {'Life': ['daemon', 'concurrent'], 'Mistakes': 'api', 'Care': 'api',
      'Restore': 'api', 'Upgrade': 'api'}
    test('daemon-members-' + name.to_lower(), import('python').find_installation('python3'),
      args: [contract_py, '@0@.@1@'.format('members', name)],
      depends: [varved_exe, varved_next_exe, varve_exe, varve_tool_exe, faults_module],
      env: http_env,
      suite: suite,
      priority: 2,
      timeout: 300)
  endforeach
  foreach name : ['groups', 'moves']
    test('daemon-' + name, import('python').find_installation('python3'),
      args: [contract_py, name],
      depends: [varved_exe, varve_exe, varve_tool_exe],
      env: http_env,
      suite: 'api',
      priority: 2,
      timeout: 600)
  endforeach
  # Framing depends on the position of a request in memory, which must be the same with TLS.
  test('daemon-over-tls', import('python').find_installation('python3'),
    args: [contract_py, 'protocol.Framing', 'protocol.Chunks', 'protocol.Pipelining'],
    depends: varved_exe,
    env: http_tls_env,
    suite: ['daemon', 'concurrent'],
    timeout: 300)
endif

# A single event loop, and workers whose jobs the test runs itself.
one_loop_lib = static_library('one-loop', 'loop/one_loop.c', link_with: http_client_lib,
  dependencies: [service_dep, engine_dep, testlib_dep])
wrapped_calls = {
  'loop': ['malloc', 'calloc', 'realloc'],
  'work': ['command_input_next', 'MHD_queue_response', 'transport_send',
    'mailbox_take', 'memcmp', 'varve_get_with', 'varve_iterator_next',
    'varve_iterator_prev', 'varve_changes_next', 'varve_changes_next_cached',
    'varve_write_async_list'],
}
foreach name : ['loop', 'commit_wait', 'leave', 'work']
  wrap_args = []
  foreach call : wrapped_calls.get(name, [])
    wrap_args += '-Wl,--wrap=' + call
  endforeach
  test('daemon-' + name,
    executable('test_daemon_' + name, 'loop/test_' + name + '.c', link_with: one_loop_lib,
      dependencies: [service_dep, engine_dep, testlib_dep, check_dep, threads_dep],
      link_args: wrap_args),
    suite: name == 'work' ? 'daemon' : ['daemon', 'concurrent'],
    env: test_env, timeout: 300, priority: 1)
endforeach
