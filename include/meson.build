install_headers(
  'varve/batch.h', 'varve/db.h', 'varve/iterator.h', 'varve/options.h', 'varve/shared.h',
  'varve/slice.h', 'varve/status.h', 'varve/varve.h',
  subdir: 'varve')
if get_option('client')
  install_headers('varve/client.h', subdir: 'varve')
endif
