test('unit-client-batch',
  executable('test_client_batch', 'test_batch.c', dependencies: [client_dep, testlib_dep]),
  suite: 'unit', env: test_env)
test('unit-client-change_feed',
  executable('test_client_change_feed', 'test_change_feed.c',
    dependencies: [client_dep, testlib_dep]),
  suite: 'unit', env: test_env)
test('unit-client-revision',
  executable('test_client_revision', 'test_revision.c', dependencies: [client_dep, testlib_dep]),
  suite: 'unit', env: test_env)
