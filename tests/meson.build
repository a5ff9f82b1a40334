check_dep = declare_dependency(dependencies: dependency('check'),
  link_with: static_library('mark-point', 'lib/mark_point.c'),
  link_args: '-Wl,--wrap=_mark_point')
test_env = {'CK_FORK': 'no', 'VARVE_ABORT_IF_STUCK': '1'}

subdir('lib')
subdir('unit')
subdir('bench')
subdir('unit/bench')
subdir('engine')
subdir('daemon')
subdir('golden')
subdir('programs')
subdir('install')
subdir('crash')
subdir('api')
subdir('fuzz')
subdir('scale')

# clients/redis_clients.sh installs hiredis and compiles this itself. The target is for
# working on it.
hiredis_dep = dependency('hiredis', required: false, disabler: true, include_type: 'system')
executable('hiredis_example', 'clients/redis/example.c', dependencies: hiredis_dep,
  build_by_default: false)
