# varved with forced paths; see README.md. A function that is missing here is a link error, because
# nothing defines its __real_ name then.
forced_calls = [
  'varve_get_with', 'varve_write_async_list', 'varve_changes_open_with',
  'varve_changes_next_cached', 'varve_iterator_new_cached',
  'upcoming_keys_get', 'transaction_put', 'transaction_finish_move', 'transaction_next_change',
  'varve_iterator_new', 'quota_take', 'quota_wait', 'scheduler_admit_write', 'caches_admit_put',
  'caches_hold', 'varve_batch_check_since', 'hot_keys_have', 'varve_charge_write',
  'commit_group_run_locked', 'transaction_fill',
  'barrier_check_expiry', 'cluster_submit', 'routing_confirm', 'routing_check_key', 'shards_hold',
  'scheduler_decide', 'scheduler_decide_commit']

tiny_service_lib = static_library('tiny-service', service_sources, embedded_source,
  c_args: [service_args, '-DVARVE_TINY_THRESHOLDS', '-O1', '-w'], dependencies: service_deps)
forced_services = {
  'normal': service_dep,
  'tiny': declare_dependency(link_with: tiny_service_lib, dependencies: service_deps)}

forced_exes = {}
foreach mode, service : forced_services
  forced_exes += {mode: executable('varved-forced-' + mode, files('../../../src/programs/varved.c'),
    'forced.c', 'node_paths.c', 'reasons.c', 'server_paths.c', c_args: unchecked_locks_args,
    link_args: [get_option('test_link_args'), '-Wl,--wrap=' + ',--wrap='.join(forced_calls)],
    dependencies: service, link_with: commit_lib)}
endforeach
