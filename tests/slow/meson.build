subdir('scale')

# clients/redis_clients.sh installs hiredis and compiles this itself. The target is for
# working on it.
hiredis_dep = dependency('hiredis', required: false, disabler: true, include_type: 'system')
executable('hiredis_example', 'clients/redis/example.c', dependencies: hiredis_dep,
  build_by_default: false)
