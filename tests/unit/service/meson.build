service_support = static_library('varve-service-test-support', 'support.c',
  include_directories: lib_inc, dependencies: [service_dep, testlib_dep])

service_tests = {
  '.': ['stop_limit'],
  'config': ['authority', 'config', 'config_field', 'config_value', 'file_budget',
    'memory_budget', 'tokens'],
  'log': ['log_writer', 'logger'],
  'core': ['scheduler', 'quota'],
  'net': ['connection', 'event_loop', 'transport'],
  'message': ['browser', 'entity_tag', 'fields', 'headers', 'problem', 'query', 'target'],
  'body': ['batch_body', 'request_body', 'response_body'],
  'scan': ['cursor', 'range_query', 'scan'],
  'http': ['exchange_pool', 'lifecycle', 'wire'],
}
# The function of the C library that a test replaces.
wrapped = {'logger': 'write', 'exchange_pool': 'free'}

foreach folder, names : service_tests
  foreach name : names
    test('unit-service-' + name,
      executable('test_service_' + name, folder / 'test_' + name + '.c', link_with: service_support,
        c_args: '-DVARVED_CONF="@0@"'.format(meson.project_source_root() / 'config/varved.conf'),
        link_args: name in wrapped ? '-Wl,--wrap=' + wrapped[name] : [],
        dependencies: [service_dep, testlib_dep]),
      suite: 'unit', env: test_env)
  endforeach
endforeach
