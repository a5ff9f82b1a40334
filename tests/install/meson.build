# run.sh is a part of its own in tests/gate.sh. This check needs no installation. The
# shared libraries cannot be linked with the static runtime of a sanitizer.
if get_option('b_sanitize') == 'none'
  test('install-hardened', find_program('sh'),
    args: [files('hardened.sh'), is_fortified ? ['--fortified'] : [],
      varved_exe, varve_exe, varve_tool_exe, varve_lib, varve_client_lib],
    suite: 'install')
endif
