# Programs that the scripts of this folder run with full sizes.
executable('get_cost', 'get_cost.c', dependencies: [engine_dep, testlib_dep])
executable('large_store', 'large_store.c', dependencies: [engine_dep, testlib_dep])
