# The secret of a server or a cluster, and the certificates and tokens that follow from it.
secret_deps = [os_dep, json_dep, dependency('gnutls'), dependency('hogweed'), dependency('nettle'),
  dependency('gmp')]
secret_lib = static_library('varve-secret', files('root_secret.c', 'derived_credentials.c'),
  include_directories: lib_inc, implicit_include_directories: false, dependencies: secret_deps)
secret_dep = declare_dependency(link_with: secret_lib, dependencies: secret_deps)
