# The compatibility aliases are shell scripts. Names like db may belong to other programs, so
# they have a folder of their own, for PATH.
alias_dir = get_option('libexecdir') / 'varve'
foreach name : ['db', 'lsm', 'lsm-cli', 'olive-cli', 'lsm-stress', 'lsm-dump', 'lsm-wal-dump']
  # Not a plain copy, because sources from a ZIP file may have lost their exec bits.
  configure_file(input: name, output: name,
    command: ['install', '-m', '755', '@INPUT@', '@OUTPUT@'])
  install_data(name, install_dir: alias_dir, install_mode: 'rwxr-xr-x')
endforeach

# A relative path to the programs also works in an installation that is staged or moved.
way_to_prefix = ''
foreach part : alias_dir.split('/')
  way_to_prefix = way_to_prefix / '..'
endforeach
if alias_dir.startswith('/')
  way_to_prefix = get_option('prefix')
endif

configure_file(input: 'common.sh', output: 'common.sh', configuration: {'programs': '..'})
install_data(configure_file(input: 'common.sh', output: 'installed.sh',
    configuration: {'programs': way_to_prefix / get_option('bindir')}),
  rename: 'common.sh', install_dir: alias_dir)
