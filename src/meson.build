public_inc = include_directories('../include')
src_inc = include_directories('.')
threads_dep = dependency('threads')
xxhash_dep = dependency('libxxhash')

# One static library a folder; each may use only what stands above it here.
lib_inc = [public_inc, src_inc]
# Static names repeat across files, so a parent project's unity build must not merge the files.
no_unity = ['unity=off']
subdir('base')
subdir('os')
subdir('format')
subdir('engine')

if get_option('library_only')
  subdir_done()
endif

subdir('json')
subdir('transport')
subdir('client')

if not has_programs
  subdir_done()
endif

subdir('offsite')
subdir('secret')
subdir('cluster')
subdir('shards')
subdir('service')
subdir('programs')
