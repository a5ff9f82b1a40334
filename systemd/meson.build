units_dir = prefix / 'lib/systemd/system'
install_data('varved.socket', 'varve-drill.timer', install_dir: units_dir)
unit = configure_file(input: 'varved.service', output: 'varved.service', capture: true,
  command: ['sed', '-e', 's#/usr/bin/varved#@0@/varved#'.format(prefix / get_option('bindir')),
    '-e', 's#/etc/varve#@0@#'.format(settings_dir), '@INPUT@'],
  install: true, install_dir: units_dir)
configure_file(input: unit, output: 'varved@.service', capture: true,
  command: ['sed', '-E', '-f', files('instance.sed'), '@INPUT@'],
  install: true, install_dir: units_dir)
foreach name : ['varve-backup.service', 'varve-drill.service']
  configure_file(input: name, output: name, capture: true,
    command: ['sed', '-e', 's#/usr/bin/varve#@0@/varve#'.format(prefix / get_option('bindir')),
      '-e', 's#/etc/varve#@0@#'.format(settings_dir), '@INPUT@'],
    install: true, install_dir: units_dir)
endforeach
