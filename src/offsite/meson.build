# Backups in a bucket, for varve and varve-tool.
offsite_sources = files('storage/objects.c', 'storage/xml.c',
  'storage/aws_credentials.c', 'storage/retry.c', 'storage/s3.c', 'storage/cipher.c',
  'storage/bucket.c', 'storage/prefetch.c', 'catalog.c', 'spans.c', 'prune.c', 'job.c', 'base.c',
  'overlap.c', 'lines.c', 'until.c', 'maintainer.c', 'sender.c', 'restore.c')
offsite_deps = [client_dep, engine_dep, dependency('gnutls'), dependency('expat')]
offsite_lib = static_library('varve-offsite', offsite_sources, include_directories: lib_inc,
  implicit_include_directories: false, dependencies: offsite_deps)
offsite_dep = declare_dependency(link_with: offsite_lib, dependencies: offsite_deps)
