# Lowest first: a file uses only files that are listed before it.
shards_sources = files('placement.c', 'backup_pace.c', 'local_group_node.c', 'conflicting_claims.c',
  'move_page.c', 'key_copier.c', 'move_timing.c', 'slot_mover.c', 'shards.c', 'broadcast.c')

shards_lib = static_library('varve-shards', shards_sources, include_directories: lib_inc,
  implicit_include_directories: false, dependencies: cluster_dep)
shards_dep = declare_dependency(link_with: shards_lib, dependencies: cluster_dep)
