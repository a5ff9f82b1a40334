# The test of varve-tool in C. It makes its stores with the engine's own functions.
test('cli-tool',
  executable('test_tool', 'test_tool.c', dependencies: [rig_dep, dependency('jansson')]),
  suite: 'cli', env: {'CK_FORK': 'no', 'VARVE_TOOL': varve_tool_exe.full_path()},
  depends: varve_tool_exe, timeout: 300)
