scenario_sources = files('copies.c', 'erasure.c', 'faults.c', 'full_disk.c', 'keys.c',
  'maintenance.c', 'model.c', 'readers.c', 'scenario.c', 'subscribers.c', 'workload.c', 'writers.c')
engine_variants = {'engine': engine_dep}
if has_tiny_build
  engine_variants += {'engine_tiny': tiny_engine_dep}
endif

foreach name, engine : engine_variants
  scenario_exes += executable('simulate_' + name, scenario_sources,
    dependencies: [simulator_dep, engine])
endforeach
