# The client library, which uses varved only through its HTTP interface.
client_sources = files('items/item_json.c', 'items/item_reader.c', 'items/size_gauge.c',
  'items/line_splitter.c', 'nodes.c', 'target.c', 'request.c', 'shard_groups.c', 'client_setup.c',
  'file_download.c', 'range.c', 'batch.c', 'change_feed.c', 'client.c', 'lock.c',
  'expiration_tracker.c', 'server_clock.c')
client_deps = [transport_dep, json_dep, dependency('jansson')]
client_lib = static_library('varve-client-parts', client_sources, include_directories: lib_inc,
  implicit_include_directories: false, dependencies: client_deps, pic: true,
  override_options: no_unity)
client_dep = declare_dependency(link_with: client_lib, dependencies: client_deps)
