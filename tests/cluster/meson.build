# The next release, as far as a rolling upgrade is concerned: its format is one higher.
varved_next_exe = executable('varved-next',
  files('../../src/programs/varved.c', '../../src/format/format_version.c'),
  c_args: '-DFORMAT_VERSION=5u', dependencies: service_dep, link_with: commit_lib)
