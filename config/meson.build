# The units name the program and its settings where a package puts them: in what is installed, they
# stand where this build puts them.
prefix = get_option('prefix')
settings_dir = prefix / get_option('sysconfdir') / 'varve'
install_data('varved.conf', install_dir: get_option('datadir') / 'varve')
meson.add_install_script('packaging/install_settings.sh',
  prefix / get_option('datadir') / 'varve/varved.conf', settings_dir / 'varved.conf')

# The guides keep the folders that they have in the sources, so that their links work.
doc_dir = get_option('datadir') / 'doc/varve'
install_subdir('guides', install_dir: doc_dir / 'config')
install_subdir('containers', install_dir: doc_dir / 'config',
  exclude_directories: ['single/secrets', 'cluster/secrets', 'kubernetes/secrets'])
install_subdir('monitoring', install_dir: doc_dir / 'config')
install_data('varved.conf', install_dir: doc_dir / 'config')
install_data('packaging/Containerfile', install_dir: doc_dir / 'config/packaging')
install_subdir('../api/guides', install_dir: doc_dir / 'api')
install_subdir('../api/postman', install_dir: doc_dir / 'api')
install_data('../api/openapi.yaml', '../api/reference.md', install_dir: doc_dir / 'api')

generated_documents = []

# Manual pages, where scdoc is there to make them. Some take a text from a program or a file.
scdoc = find_program('scdoc', native: true, required: false)
pages = {'varved.conf.5': files('varved.conf')}
if meson.can_run_host_binaries()
  pages += {'varved.8': varved_exe, 'varve-tool.1': varve_tool_exe}
endif
pages += {'varve.1': files('man/varve.1.scd')}
foreach page, origin : scdoc.found() ? pages : {}
  source = custom_target(page + '.scd', output: page + '.scd', capture: true,
    input: ['man/page.py', 'man' / page + '.scd', origin], command: ['python3', '@INPUT@'])
  generated_documents += custom_target(page, input: source, output: page, feed: true,
    capture: true, command: scdoc,
    install: true, install_dir: get_option('mandir') / 'man' + page.split('.')[-1])
endforeach

# The client writes its own completion; the other programs' is what the shell reads from --help.
data_dir = get_option('datadir')
foreach program : ['varved', 'varve-tool']
  install_data('completion/completion.bash', rename: program,
    install_dir: data_dir / 'bash-completion/completions')
  install_data('completion/completion.fish', rename: program + '.fish',
    install_dir: data_dir / 'fish/vendor_completions.d')
endforeach
install_data('completion/completion.zsh', rename: '_varve-programs',
  install_dir: data_dir / 'zsh/site-functions')
if meson.can_run_host_binaries()
  foreach place : [['bash', 'bash-completion/completions', 'varve'],
      ['zsh', 'zsh/site-functions', '_varve'], ['fish', 'fish/vendor_completions.d', 'varve.fish']]
    generated_documents += custom_target('completion-' + place[0], output: place[2], capture: true,
      command: [varve_exe, 'completion', place[0]],
      install: true, install_dir: data_dir / place[1])
  endforeach
endif
