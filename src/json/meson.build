# JSON text, base64, the operations of a batch and the map of slots, for service and client.
json_deps = [base_dep, cc.find_library('b64'), dependency('jansson')]
json_lib = static_library('varve-json',
  files('base64.c', 'scanner.c', 'tree.c', 'envelope.c', 'item_writer.c', 'validator.c',
    'operation.c', 'batch.c', 'item_key.c', 'slot_map.c'),
  include_directories: lib_inc, dependencies: json_deps, pic: true)
json_dep = declare_dependency(link_with: json_lib, dependencies: json_deps)
