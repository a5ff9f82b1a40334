# The workers for C. The one for varve uses the shared library, so another build's can replace it.
breadth_workers = [
  executable('worker_varve', 'worker.c', 'store_varve.c', include_directories: lib_inc,
    link_with: varve_client_lib),
  executable('worker_floor', 'worker.c', 'store_floor.c', include_directories: lib_inc,
    dependencies: dependency('libcurl')),
]
hiredis_dep = dependency('hiredis', required: false)
if hiredis_dep.found()
  breadth_workers += executable('worker_redis', 'worker.c', 'store_redis.c',
    include_directories: lib_inc, dependencies: hiredis_dep)
endif

# Runs varve's side of each row with tiny sizes. The peers aren't installed for the tests.
if python_with_clients.found() and find_program('node', required: false).found()
  test('bench-script-breadth', python_with_clients,
    args: [files('main.py'), '--shrink=100', '--rounds=1', '--no-peers'],
    env: {'VARVED': varved_exe.full_path(), 'PYTHONDONTWRITEBYTECODE': '1',
      'PYTHONPATH': [meson.project_source_root() / 'tests/support/python',
        meson.project_source_root() / 'tests/bench']},
    depends: [varved_exe, varve_exe, breadth_workers], suite: ['bench', 'smoke'], timeout: 240)
endif
