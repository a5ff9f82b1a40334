# The messages of etcd's API, and those that varve stores in etcd.
protoc = find_program('protoc-c', native: true)
cluster_messages = []
foreach name : ['etcd', 'record']
  cluster_messages += custom_target(name + '.pb-c', input: name + '.proto',
    output: [name + '.pb-c.c', name + '.pb-c.h'],
    command: [protoc, '--proto_path=@CURRENT_SOURCE_DIR@', '--c_out=@OUTDIR@', '@INPUT@'])
endforeach
