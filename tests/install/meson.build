# run.sh is a part of its own in tests/run.sh. This is what can be seen without installing.
test('install-hardened', find_program('sh'),
  args: [files('hardened.sh'), is_fortified ? ['--fortified'] : [],
    varved_exe, varve_exe, varve_tool_exe, varve_lib, varve_client_lib],
  suite: 'programs')
