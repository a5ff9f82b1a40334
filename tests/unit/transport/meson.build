foreach name : ['fork', 'http', 'url']
  test('unit-transport-' + name,
    executable('test_transport_' + name, 'test_' + name + '.c',
      dependencies: [transport_dep, testlib_dep]),
    suite: 'unit', env: test_env)
endforeach
