service_support = static_library('varve-service-test-support', 'support.c',
  include_directories: lib_inc, dependencies: [service_dep, testlib_dep])

foreach name : ['authority', 'base64', 'batch_body', 'browser', 'config', 'config_field',
    'config_name', 'config_value', 'cursor', 'entity_tag', 'event_loop', 'fields', 'file_shares',
    'memory_shares', 'headers', 'logger', 'json_response', 'json_body', 'json_reader',
    'json_writer', 'lifecycle', 'log_writer', 'problem', 'query', 'range_query', 'scan',
    'stop_limit', 'target', 'tokens', 'transport', 'utf8', 'wire']
  test('unit-service-' + name,
    executable('test_service_' + name, 'test_' + name + '.c', link_with: service_support,
      c_args: '-DVARVED_CONF="@0@"'.format(meson.project_source_root() / 'config/varved.conf'),
      link_args: name == 'logger' ? ['-Wl,--wrap=write'] : [],
      dependencies: [service_dep, testlib_dep]),
    suite: 'unit', env: test_env)
endforeach
test('unit-service-exchange_pool',
  executable('test_service_exchange_pool', 'test_exchange_pool.c', link_with: service_support,
    link_args: '-Wl,--wrap=free', dependencies: [service_dep, testlib_dep]),
  suite: 'unit', env: test_env)
