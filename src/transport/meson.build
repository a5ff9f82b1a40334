# URLs, and one HTTP request at a time, for the clients of varved, S3, and etcd.
transport_sources = files('url.c', 'http.c')
transport_deps = [os_dep, dependency('libcurl', version: '>= 7.81')]
transport_lib = static_library('varve-transport', transport_sources, include_directories: lib_inc,
  implicit_include_directories: false, dependencies: transport_deps, pic: true,
  override_options: no_unity)
transport_dep = declare_dependency(link_with: transport_lib, dependencies: transport_deps)
