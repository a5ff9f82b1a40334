# The messages in etcd, and those of its API.
protoc = find_program('protoc-c', native: true)
cluster_messages = []
foreach name : ['etcd', 'record']
  cluster_messages += custom_target(name + '.pb-c', input: name + '.proto',
    output: [name + '.pb-c.c', name + '.pb-c.h'],
    command: [protoc, '--proto_path=@CURRENT_SOURCE_DIR@', '--c_out=@OUTDIR@', '@INPUT@'])
endforeach

# Lowest first: a file uses only files that are listed before it.
cluster_sources = files('etcd/grpc.c', 'etcd/log.c', 'etcd/admin.c',
  'members/secret.c', 'members/credentials.c', 'members/hosts.c', 'members/folder.c',
  'members/child.c', 'members/probe.c', 'members/space.c', 'members/agreement.c', 'members/join.c',
  'members/watchdog.c', 'members/etcd_maintenance.c', 'members/members.c',
  'queue.c', 'clock.c', 'headroom.c',
  'served_files.c', 'checkpoints.c', 'snapshot_transfer.c', 'node.c', 'health.c', 'tokens.c',
  'proposer.c', 'applier.c', 'reader.c', 'maintenance.c', 'resync.c', 'cluster.c',
  'shards/placement.c', 'shards/move_page.c', 'shards/copier.c', 'shards/mover.c',
  'shards/shards.c', 'shards/peer_call.c', 'shards/claims.c', 'shards/broadcast.c')

cluster_deps = [engine_dep, client_dep, dependency('libnghttp2'), dependency('gnutls'),
  dependency('hogweed'), dependency('nettle'), dependency('gmp'), dependency('libprotobuf-c'),
  threads_dep]
cluster_lib = static_library('varve-cluster', cluster_sources, cluster_messages,
  include_directories: lib_inc, dependencies: cluster_deps)
cluster_dep = declare_dependency(link_with: cluster_lib, dependencies: cluster_deps)
# For tests of the parts, which include the generated headers.
cluster_parts_dep = declare_dependency(sources: [cluster_messages[0][1], cluster_messages[1][1]],
  dependencies: cluster_dep)
