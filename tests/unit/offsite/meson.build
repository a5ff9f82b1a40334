test('unit-offsite-s3',
  executable('test_offsite_s3', 'test_s3.c', dependencies: [offsite_dep, testlib_dep]),
  suite: 'unit', env: test_env)
