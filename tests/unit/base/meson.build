foreach name : ['buf', 'coding', 'crc32c', 'log_escape', 'command_line_flags', 'hex', 'histogram',
    'percent_encoding', 'status', 'utf8']
  test('unit-base-' + name,
    executable('test_base_' + name, 'test_' + name + '.c', dependencies: [testlib_dep]),
    suite: 'unit', env: test_env)
endforeach
