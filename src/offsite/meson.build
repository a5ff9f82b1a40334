# Backups in a bucket, for varve and varve-tool.
offsite_sources = files('utc.c', 'objects.c', 'xml.c', 'credentials.c', 'retry.c', 's3.c',
  'cipher.c', 'bucket.c', 'catalog.c', 'spans.c', 'prune.c', 'overlap.c', 'lines.c', 'base.c',
  'until.c', 'job.c', 'maintainer.c', 'sender.c', 'restore.c')
offsite_deps = [client_dep, engine_dep, dependency('gnutls'), dependency('expat')]
offsite_lib = static_library('varve-offsite', offsite_sources, include_directories: lib_inc,
  implicit_include_directories: false, dependencies: offsite_deps)
offsite_dep = declare_dependency(link_with: offsite_lib, dependencies: offsite_deps)
