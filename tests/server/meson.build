# Clients that put load on the server, for the tests in Python and for the slow scripts.
counters_exe = executable('counters', 'load/counters.c',
  dependencies: [http_client_dep, threads_dep])
lockstep_exe = executable('lockstep', 'load/lockstep.c',
  dependencies: [http_client_dep, threads_dep])

# A single event loop, and workers whose jobs the test runs itself.
one_loop_lib = static_library('one-loop', 'loop/one_loop.c',
  dependencies: [http_client_dep, service_dep, engine_dep, testlib_dep])
wrapped_calls = {
  'loop': ['malloc', 'calloc', 'realloc'],
  'work': ['command_input_next', 'MHD_queue_response', 'transport_send',
    'mailbox_take', 'memcmp', 'varve_get_with', 'varve_iterator_next',
    'varve_iterator_prev', 'varve_changes_next', 'varve_changes_next_cached',
    'varve_write_async_list'],
}
foreach name : ['loop', 'abandoned', 'commit_wait', 'leave', 'prefetch', 'slowdown', 'work']
  sources = ['loop/test_' + name + '.c'] + (name == 'work' ? ['loop/work_counts.c'] : [])
  wrap_args = []
  foreach call : wrapped_calls.get(name, [])
    wrap_args += '-Wl,--wrap=' + call
  endforeach
  test('server-' + name,
    executable('test_server_' + name, sources, link_with: one_loop_lib,
      dependencies: [service_dep, engine_dep, testlib_dep, check_dep, threads_dep],
      link_args: wrap_args),
    suite: name == 'work' ? ['server', 'lengthy'] : ['server', 'concurrent'],
    # `leave` waits for most of a minute, so it starts before all others.
    env: test_env, timeout: 300, priority: name == 'leave' ? 4 : 1)
endforeach

subdir('forced')
