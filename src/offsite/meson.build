# Backups in a bucket, for varve and varve-tool.
offsite_sources = files('storage/object_format.c', 'storage/xml.c', 'storage/signature.c',
  'storage/aws_credentials.c', 'storage/retry.c', 'storage/s3.c', 'storage/cipher.c',
  'storage/bucket.c', 'storage/prefetch.c', 'catalog.c', 'recovery_window.c', 'prune.c',
  'job_state.c', 'base_backup.c', 'resume_overlap.c', 'timeline.c', 'recovery_target.c',
  'maintainer.c', 'reporter.c', 'sender.c', 'store_sender.c', 'restore.c', 'group_restore.c')
offsite_deps = [client_dep, engine_dep, dependency('gnutls'), dependency('expat')]
offsite_lib = static_library('varve-offsite', offsite_sources, include_directories: lib_inc,
  implicit_include_directories: false, dependencies: offsite_deps)
offsite_dep = declare_dependency(link_with: offsite_lib, dependencies: offsite_deps)
