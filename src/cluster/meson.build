subdir('etcd')

# Lowest first: a file uses only files that are listed before it.
etcd_sources = files('etcd/grpc.c', 'etcd/replicated_log.c', 'etcd/admin.c',
  'supervision/hosts.c', 'supervision/etcd_dir.c', 'supervision/etcd_program.c',
  'supervision/child_process.c', 'supervision/member_probe.c', 'supervision/disk_space.c',
  'supervision/corruption_check.c', 'supervision/join_state_machine.c', 'supervision/join.c',
  'supervision/watchdog.c', 'supervision/etcd_maintenance.c', 'supervision/members.c')
replication_sources = files(
  'transfer/served_files.c', 'transfer/peer_checkpoints.c', 'transfer/snapshot_transfer.c',
  'replication/proposal_queue.c', 'replication/node_clock.c', 'replication/disk_headroom.c',
  'replication/node_shared.c', 'replication/etcd_link.c', 'replication/peer_fetch.c',
  'replication/unready_reasons.c', 'replication/tokens.c',
  'replication/proposer.c', 'replication/applier.c', 'replication/read_barrier.c',
  'replication/maintenance.c', 'replication/resync.c',
  'cluster.c')

cluster_deps = [engine_dep, client_dep, secret_dep, dependency('libnghttp2'), dependency('gnutls'),
  dependency('libprotobuf-c'), threads_dep]
cluster_lib = static_library('varve-cluster', etcd_sources, replication_sources, cluster_messages,
  include_directories: lib_inc, dependencies: cluster_deps)
cluster_dep = declare_dependency(link_with: cluster_lib, dependencies: cluster_deps)
# For tests of the parts, which include the generated headers.
cluster_parts_dep = declare_dependency(sources: [cluster_messages[0][1], cluster_messages[1][1]],
  dependencies: cluster_dep)
