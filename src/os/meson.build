os_sources = files(
  'clock.c', 'env.c', 'env_posix.c', 'env_posix_as_root.c', 'lock_lease.c', 'log.c',
  'mutex.c', 'secret_file.c', 'system_info.c', 'thread.c', 'thread_pool.c', 'utc.c',
  'file/mmap_window.c', 'file/writeback.c', 'memory/arena.c', 'memory/heap.c', 'memory/pages.c',
  'process/fork_safety.c', 'process/sigpipe_guard.c', 'process/subprocess.c')
os_lib = static_library('varve-os', os_sources,
  include_directories: lib_inc, dependencies: [base_dep, threads_dep], pic: true,
  override_options: no_unity)
os_dep = declare_dependency(link_with: os_lib, dependencies: [base_dep, threads_dep])
