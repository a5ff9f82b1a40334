# Lowest first: a file uses only those that stand before it.
engine_sources = files(
  # Time, memory and directories.
  'store_clock.c', 'memory_budget.c', 'store_scan.c', 'store_dir.c', 'staged_dir.c',
  'staged_sweep.c', 'file_copy.c', 'lineage.c',
  # What is written, in memory: batches, requests, memtables.
  'batch.c', 'batch_seal.c', 'request.c', 'key_index.c', 'entry_tree.c', 'memtable.c',
  'replay_buffer.c', 'options.c', 'limits.c',
  # Tables, and the read state.
  'block_cache.c', 'version.c', 'table_open.c', 'table_cache.c', 'table_verify.c',
  'run_iterator.c', 'merge_iterator.c', 'snapshot.c', 'sweep_iterator.c', 'db_iterator.c',
  'read_state.c', 'manifest.c', 'manifest_replay.c', 'store_check.c', 'log_replay.c',
  # Which tables to compact next.
  'compaction_plan.c', 'compaction_parts.c', 'compaction_leveled.c', 'compaction_tiered.c',
  'compaction_rewrite.c', 'compaction_covered.c', 'compaction_style.c', 'compaction_quarantine.c',
  'compaction_pick.c',
  # What all parts share; how tables and the manifest change.
  'live_files.c', 'core.c', 'merge.c', 'removal.c', 'version_set.c', 'compactions.c',
  # When background jobs run; what stalls writes.
  'background.c', 'home_watch.c', 'stall.c',
  # What many stores use together.
  'shared_memtables.c', 'shared.c',
  # Reads.
  'lookup.c', 'conditions.c', 'iterate.c', 'read.c',
  # The log.
  'wal_pin.c', 'wal_spares.c', 'lost_tail.c', 'wal.c', 'reserve.c',
  # Writes.
  'write_room.c', 'commit_group.c', 'commit_write.c', 'commit_delay.c', 'commit.c', 'write.c',
  # Background jobs.
  'quarantine.c', 'compaction_damage.c', 'sweep.c', 'compaction_run.c', 'flush.c', 'manual.c',
  'background_jobs.c', 'garbage_sample.c', 'housekeeping.c',
  # Copies, and recovery.
  'store_tables.c', 'verify.c', 'checkpoint.c', 'backup.c',
  'recovery_loss.c', 'recovery_replay.c', 'recovery_keep.c', 'recovery.c',
  'repair_traces.c',
  'repair_job.c', 'repair_tables.c', 'repair_log.c', 'repair_merge.c', 'repair_stage.c', 'repair.c',
  # Statistics; other public functions; opening and closing.
  'stats.c', 'api.c', 'db.c')

engine_lib = static_library('varve-engine', engine_sources,
  include_directories: lib_inc, dependencies: [format_dep], pic: true)
engine_dep = declare_dependency(link_with: engine_lib, dependencies: [format_dep])
