subdir('etcd')

# Lowest first: a file uses only files that are listed before it.
cluster_sources = files('etcd/grpc.c', 'etcd/log.c', 'etcd/admin.c',
  'supervision/hosts.c', 'supervision/folder.c', 'supervision/etcd_program.c',
  'supervision/child.c', 'supervision/probe.c', 'supervision/space.c', 'supervision/agreement.c',
  'supervision/join_state.c', 'supervision/join.c',
  'supervision/watchdog.c', 'supervision/etcd_maintenance.c', 'supervision/members.c',
  'replication/queue.c', 'replication/clock.c', 'replication/headroom.c',
  'replication/served_files.c', 'replication/checkpoints.c', 'replication/snapshot_transfer.c',
  'replication/node.c', 'replication/health.c', 'replication/tokens.c',
  'replication/proposer.c', 'replication/applier.c', 'replication/reader.c',
  'replication/maintenance.c', 'replication/resync.c',
  'cluster.c')

cluster_deps = [engine_dep, client_dep, secret_dep, dependency('libnghttp2'), dependency('gnutls'),
  dependency('libprotobuf-c'), threads_dep]
cluster_lib = static_library('varve-cluster', cluster_sources, cluster_messages,
  include_directories: lib_inc, dependencies: cluster_deps)
cluster_dep = declare_dependency(link_with: cluster_lib, dependencies: cluster_deps)
# For tests of the parts, which include the generated headers.
cluster_parts_dep = declare_dependency(sources: [cluster_messages[0][1], cluster_messages[1][1]],
  dependencies: cluster_dep)
