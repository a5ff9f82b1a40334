math_dep = cc.find_library('m', required: false)
base_lib = static_library('varve-base',
  files('buf.c', 'coding.c', 'crc32c.c', 'text/log_escape.c', 'command_line_flags.c', 'hash.c',
    'histogram.c', 'hash_slot.c', 'status.c', 'text/percent_encoding.c', 'text/shell_quote.c',
    'text/utf8.c'),
  include_directories: lib_inc, dependencies: [xxhash_dep, math_dep], pic: true,
  override_options: no_unity)
base_dep = declare_dependency(link_with: base_lib, include_directories: lib_inc,
  dependencies: [xxhash_dep, math_dep])
