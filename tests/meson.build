check_dep = declare_dependency(dependencies: dependency('check'),
  link_with: static_library('mark-point', 'lib/mark_point.c'),
  link_args: '-Wl,--wrap=_mark_point')
test_env = environment({'CK_FORK': 'no'})

subdir('lib')
subdir('unit')
subdir('unit/bench')
subdir('engine')
subdir('golden')
subdir('http')
subdir('crash')
subdir('api')
subdir('fuzz')
subdir('bench')
