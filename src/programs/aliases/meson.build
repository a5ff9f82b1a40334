# The commands of small stores are links to programs that look at the name they were called by.
# Names like db may belong to other programs, so they have a folder of their own, for PATH.
alias_dir = get_option('libexecdir') / 'varve'
# Relative links also work in an installation that is staged or moved.
way_to_prefix = ''
foreach part : alias_dir.split('/')
  way_to_prefix = way_to_prefix / '..'
endforeach
if alias_dir.startswith('/')
  way_to_prefix = get_option('prefix')
endif

alias_links = []
foreach group : [[varve_exe, ['db', 'lsm', 'lsm-cli', 'olive-cli']],
    [varve_tool_exe, ['lsm-stress', 'lsm-dump', 'lsm-wal-dump']]]
  program = group[0]
  foreach name : group[1]
    alias_links += custom_target(name, output: name, depends: program, build_by_default: true,
      command: ['ln', '-sf', '..' / program.name(), '@OUTPUT@'])
    install_symlink(name, install_dir: alias_dir,
      pointing_to: way_to_prefix / get_option('bindir') / program.name())
  endforeach
endforeach
