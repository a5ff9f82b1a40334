format_support = static_library('format-support',
  ['small_files.c', 'sstable_fixture.c', 'support.c'],
  dependencies: [format_dep, testlib_dep])
foreach name : ['batch_codec', 'block', 'block_readahead', 'bloom', 'bytes', 'compress', 'filename',
    'manifest', 'partitions', 'sstable', 'sstable_index', 'wal']
  test('unit-format-' + name,
    executable('test_format_' + name, 'test_' + name + '.c', link_with: format_support,
      dependencies: [format_dep, testlib_dep, check_dep]),
    suite: 'unit', env: test_env)
endforeach

# Each allocation in the test and in varve's libraries fails once. For zstd, whose allocations are
# internal, the wrapped functions fail.
wrapped = '-Wl,--wrap=' + ',--wrap='.join(
  ['malloc', 'calloc', 'realloc', 'aligned_alloc', 'strdup', 'free', 'ZSTD_createCCtx',
    'ZSTD_createDCtx', 'ZSTD_compressCCtx', 'ZSTD_decompressDCtx'])
test('unit-format-allocation',
  executable('test_format_allocation', 'test_allocation.c', link_with: format_support,
    link_args: wrapped, dependencies: [format_dep, testlib_dep, check_dep]),
  suite: 'unit', env: test_env)
