# Another project that uses varve through a wrap; from_git.py builds it. Its options are strict and
# differ from varve's own.
project('app', 'c', default_options: ['c_std=c11', 'warning_level=3', 'werror=true', 'unity=on'])

if get_option('uses') == 'both libraries'
  subdir('guide') # from_git.py saves the lines from api/guides/library.md there
  executable('client', 'client.c', dependencies: varve_client_dep)
elif get_option('uses') == 'only the store'
  varve_dep = dependency('varve', default_options: ['library_only=true'])
else
  varve_dep = dependency('varve', static: true)
endif
executable('store', 'store.c', dependencies: varve_dep)
