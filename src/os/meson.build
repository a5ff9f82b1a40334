os_lib = static_library('varve-os',
  files('memory/arena.c', 'env.c', 'env_posix.c', 'mmap_window.c', 'memory/heap.c', 'log.c',
    'memory/pages.c', 'sigpipe_guard.c', 'env_posix_as_root.c', 'process_fork_safety.c',
    'secret_file.c', 'subprocess.c', 'mutex.c', 'system_info.c', 'thread_pool.c', 'utc.c'),
  include_directories: lib_inc, dependencies: [base_dep, threads_dep], pic: true)
os_dep = declare_dependency(link_with: os_lib, dependencies: [base_dep, threads_dep])
