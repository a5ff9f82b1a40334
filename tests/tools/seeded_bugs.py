#!/usr/bin/env python3
"""Seeded bugs: each of them must be caught by a test of its own.

A bug is one edit of one source file. The file is compiled with the edit by the build's own command,
and the test program is linked with it in front of the engine's library. The bug is caught if its
test passes without it, and fails or hangs with it.

    seeded_bugs.py BUILD_ROOT [--all | --some N] [--tests-in c|python] [--by TEST] [--list]
                   [NAME ...]

Without --all or names, N bugs run (default 3). The commit of the sources selects them, so each
commit tries others, and a failure can be repeated. VARVE_BUDGET=long means --all. --tests-in takes
only bugs whose test is in that language. --by names another test, such as
cluster/test_machine_faults.py for the bugs of a node. --list only prints the names.
"""

import argparse
import functools
import json
import os
import pathlib
import random
import re
import shlex
import subprocess
import sys
import tempfile
import time

TOP = pathlib.Path(__file__).resolve().parents[2]
# With its bug, a test in C counts as hung after this multiple of its time without the bug.
HANG_FACTOR, HANG_SECONDS_MIN = 5, 60
PYTEST_TESTS_FAILED = 1  # its other statuses mean that no test has run

# name, file, original text (occurs once), replacement, test program
BUGS = [
    ("segment-name-not-synced", "engine/wal/wal.c",
     "        status = env_sync_dir(wal->core->env, wal->core->dir);", "        status = VARVE_OK;",
     "engine/test_recovery_power_cut"),
    ("switch-without-sync", "engine/wal/wal.c",
     "    if (writer->synced_offset == writer->offset)", "    if (writer != NULL)",
     "engine/test_recovery_power_cut"),
    ("acknowledged-before-sync", "engine/write/commit_write.c",
     "status == VARVE_OK && size->sync",
     "status == VARVE_OK && size->sync && write->wal->last_sequence % 7 != 0",
     "engine/test_recovery_power_cut"),
    ("table-not-synced", "format/sstable_writer.c",
     "env_file_sync(writer->file)", "VARVE_OK", "engine/test_recovery_power_cut"),
    ("table-name-not-synced", "engine/compaction/merge.c",
     "        status = env_sync_dir(job->core->env, job->core->dir);",
     "        status = VARVE_OK;",
     "engine/test_recovery_power_cut"),
    ("manifest-edit-not-synced", "engine/manifest/manifest.c",
     "manifest_writer_append(&manifest->mu.writer, edit, true)",
     "manifest_writer_append(&manifest->mu.writer, edit, false)", "engine/test_recovery_power_cut"),
    ("segment-given-up-too-early", "engine/compaction/flush.c",
     "edit.first_live_segment = segment_id + 1;", "edit.first_live_segment = segment_id + 2;",
     "engine/test_recovery_power_cut"),
    ("repair-takes-obsolete-tables", "engine/manifest/live_files.c",
     "if (added < removed ||", "if ((added < removed && edit->added_count > 0) ||",
     "engine/test_repair_repair"),
    ("repair-overlooks-a-blank-segment", "engine/repair/log.c",
     "log->job->traces.last_segment);", "0);", "engine/test_repair_repair"),
    ("tombstone-dropped-too-early", "engine/plan/plan.c",
     "            if (table != NULL && !plan_has(plan, table) &&",
     "            if (table == NULL && plan_has(plan, table) &&",
     "engine/test_model_orders"),
    ("older-table-moved-above-damage", "engine/plan/units.c",
     "        if (plan->sources[a].level == plan->output_level)",
     "        if (plan->sources[a].level == plan->output_level && a == 0)",
     "engine/test_model_damage"),
    ("newer-entries-sink-below-damage", "engine/plan/units.c",
     "    if (plan->output_level <= table->meta.level)",
     "    if (plan->output_level <= table->meta.level + 1)", "engine/test_model_damage"),
    ("older-entries-pass-the-filter", "engine/plan/plan.c",
     "source->run.id < table->meta.run_id;", "source->run.id + 1 == table->meta.run_id;",
     "engine/test_model_damage"),
    ("order-of-age-not-checked", "engine/manifest/manifest.c",
     "        status = age_order_check(state->version, edit, version, ret_error);",
     "        status = VARVE_OK;", "engine/test_table_age_order"),
    ("salvage-scan-trusts-any-get", "engine/read/db_iterator.c",
     "revision == entry_tag_sequence(tag)", "true", "engine/test_model_damage"),
    ("salvage-scan-turns-too-late", "engine/read/db_iterator.c",
     "    while (it->skips_damage && it->merged->valid &&",
     "    while (false && it->merged->valid &&",
     "engine/test_model_damage"),
    ("replaced-file-stays-open", "engine/compaction/damage.c",
     "        table_cache_drop(compactions->tables, table->meta.file_id);", "        (void)table;",
     "engine/test_compaction_damage"),
    ("range-retired-too-early", "engine/table/version.c",
     "if (table_needs(under.tables[t], tombstone))",
     "if (table_needs(under.tables[t], tombstone) && l == 0)", "engine/test_model_random"),
    ("range-applied-below-a-snapshot", "engine/compaction/run.c",
     ".ranges = range_view_of(&compaction->version->ranges, compaction->keep.sequence)",
     ".ranges = range_view_of(&compaction->version->ranges, compaction->keep.visible)",
     "engine/test_model_random"),
    ("covered-range-ignores-snapshots", "engine/range/list.c",
     "!snapshots_keep_needs(keep, older->sequence, cover->sequence)",
     "cover->sequence <= keep->visible", "engine/test_range_covered"),
    ("range-covers-before-it-is-visible", "engine/write/commit_write.c",
     "write->ranges_since, &keep,",
     "write->ranges_since, keep.count > 0 ? &keep : &SNAPSHOTS_KEEP_NONE,",
     "engine/test_range_covered"),
    ("range-covers-a-longer-one", "engine/range/list.c",
     " && range_end_reaches(cover->end, older->end) &&", " &&", "engine/test_range_covered"),
    ("small-range-misses-a-run", "engine/compaction/small_ranges.c",
     "if (under.count == 0)", "if (under.count == 0 || r > 0)", "engine/test_recovery_power_cut"),
    ("condition-overlooks-a-range", "engine/write/commit.c",
     "group->size.ranges > 0 &&", "group->size.ranges > 1 &&", "engine/test_range_deletion"),
    ("repair-forgets-ranges", "engine/manifest/live_files.c",
     "status = range_list_encode(state->version->ranges, &ranges);", "status = VARVE_OK;",
     "engine/test_repair_ranges"),
    ("milliseconds-come-back", "engine/core/store_clock.c",
     "    (void)time_give(clock, clamp_ms(time_ms));", "", "engine/test_read_expiry"),
    ("discarding-uncovers-older-values", "engine/compaction/discard.c",
     "entry_tag(sequence + 1, ENTRY_DELETE)", "entry_tag(sequence, ENTRY_DELETE)",
     "engine/test_model_damage"),
    ("discarding-keeps-an-outdated-entry", "engine/compaction/discard.c",
     "    while (walk->base.valid && walk_is_outdated(walk))",
     "    while (walk->base.valid && walk_is_outdated(walk) && false)",
     "engine/test_compaction_damage"),
    ("snapshot-not-kept", "engine/core/snapshot.c",
     "    keep.sequence = oldest != NULL ? oldest->sequence : keep.visible;",
     "    keep.sequence = keep.visible;", "engine/test_read_snapshot"),
    ("block-crc-ignored", "format/sstable_reader.c",
     "sstable_block_is_intact(reader->identity, handle, stored)",
     "sstable_block_is_intact(reader->identity, handle, stored) || stored != NULL",
     "engine/test_recovery_changed_bytes"),
    ("keys-only-reads-values", "engine/read/db_iterator.c",
     "put_has_value_block(put) && !it->keys_only", "put_has_value_block(put) && it != NULL",
     "engine/test_read_large_values"),
    ("value-blocks-not-verified", "engine/table/open.c",
     "    if (put_has_value_block(&put))\n", "    if (put_has_value_block(&put) && false)\n",
     "engine/test_repair_damaged_values"),
    ("older-value-returns-after-repair", "engine/repair/tables.c",
     "return repair_write(salvage->job, entry_tombstone_key(tombstone, key), &(struct put){0});",
     "return entry_tombstone_key(tombstone, key).size > 0 ? VARVE_OK : VARVE_INVALID;",
     "engine/test_repair_damaged_values"),
    ("value-block-not-marked", "format/sstable_writer.c",
     "(uint8_t)(compression | flags)", "(uint8_t)(compression | (flags & 1))",
     "engine/test_repair_forged_blocks"),
    ("salt-not-drawn", "format/sstable_writer.c",
     "env_random(env, salt, sizeof *salt)", "env_random(env, salt, 0)",
     "engine/test_repair_forged_blocks"),
    ("partition-crc-ignored", "format/partition_map.c",
     "crc_of(data, size) != fixed32_decode(map->crcs + at * sizeof(uint32_t))", "size == 0",
     "unit/format/test_format_partitions"),
    ("tables-never-partitioned", "engine/table/cache.c",
     "    return room > 0 ? (size_t)room : 0;", "    return (size_t)room | SIZE_MAX;",
     "engine/test_table_partitions"),
    ("failed-sync-forgiven", "engine/wal/wal.c",
     '        core_read_only(core, status, "syncing the WAL");', "",
     "engine/test_faults_file_system"),
    ("revisions-given-twice", "engine/recovery/recovery.c",
     "    return lineage_after_crash(last, recovery->random) - last;",
     "    return 0 * last;", "engine/test_recovery_recovery"),
    ("copy-taken-for-its-origin", "engine/backup/checkpoint.c",
     "state->copy = !state->replica;", "state->copy = false;",
     "engine/test_core_lineage"),
    ("replica-drops-by-unsynced-time", "engine/core/core.c",
     "atomic_load(&core->positions.synced_ms)", "atomic_load(&core->positions.applied_ms)",
     "engine/test_model_replicas"),
    ("replica-position-not-with-data", "engine/replica/replica.c",
     "        group->position = &entry->position;\n", "", "engine/test_model_replicas"),
    ("linked-segment-reused", "engine/wal/wal.c",
     "status == VARVE_OK && info.link_count == 1 &&", "status == VARVE_OK &&",
     "engine/test_backup_checkpoint"),
    ("clock-believed", "engine/core/store_clock.c",
     "    return time_give(clock, now_ms);",
     "    return env_wall_ms(clock->env);",
     "engine/test_read_expiry"),
    ("expiry-seen-but-not-saved", "engine/core/core.c",
     "        core->save_time(core);", "        core->wake(core);", "engine/test_read_expiry"),
    ("expiry-by-a-clock-that-was-set", "engine/write/commit.c",
     "batch_resolve_expiries(request->batch, core_clock_offset_ms(commit->env->core));",
     "batch_resolve_expiries(request->batch, 0);", "engine/test_core_clock"),
    ("copied-files-overlooked", "engine/recovery/recovery.c",
     "&& born_ns != info.born_ns", "&& born_ns == 1", "engine/test_core_lineage"),
    ("conflict-overlooked", "engine/write/conditions.c",
     "if (key_index_get(pending, key, ret_state, NULL))", "if (false)",
     "engine/test_write_commit"),
    ("conflict-with-a-write-that-failed", "engine/write/commit_group.c",
     "(decision == COMMIT_CONFLICT && status != VARVE_OK)", "false",
     "engine/test_write_commit"),
    ("read-again-without-an-end", "engine/write/commit_group.c",
     "batch->conditions.reads < CONDITION_READS_MAX", "batch->conditions.reads < 90",
     "engine/test_write_commit"),
    ("filter-of-another-key", "format/sstable_writer.c",
     "uint64_t hash = hash_slice(user_key);",
     "uint64_t hash = hash_slice(user_key) + (user_key.size == 9);",
     "engine/test_model_random"),
    ("needed-log-given-up", "engine/repair/log.c",
     "    if (splits_batches)\n", "    if (false)\n", "engine/test_repair_half_batches"),
    ("repair-continues-after-the-damage", "engine/repair/log.c",
     "    log->has_stopped = true;", "", "engine/test_repair_repair"),
    ("earlier-state-without-a-table", "engine/repair/repair.c",
     "    if (status == VARVE_OK && job->losses > 0)\n", "    if (false)\n",
     "engine/test_repair_repair"),
    ("cut-tail-not-saved", "engine/recovery/replay.c",
     "        status = lost_tail_save(wal->core, &tail);", "        (void)tail;",
     "engine/test_recovery_recovery"),
    ("segment-beyond-overlooked", "engine/manifest/check.c",
     "!*ret_in_log || follows)", "!*ret_in_log || id > last)",
     "engine/test_recovery_recovery"),
    ("torn-beginning-overlooked", "engine/manifest/check.c",
     "segment_has_frame(files, id, follows, ", "segment_has_frame(files, id, false, ",
     "engine/test_recovery_rotation"),
    ("durable-before-the-seal", "engine/write/room.c",
     "        if (status == VARVE_OK && (size->sync || wal->must_seal))",
     "        if (status == VARVE_OK && wal->must_seal)",
     "engine/test_recovery_power_cut"),
    ("flushed-before-the-seal", "engine/compaction/flush.c",
     "    enum varve_status status = wal_seal(wal);",
     "    enum varve_status status = VARVE_OK;",
     "engine/test_recovery_power_cut"),
    ("written-behind-a-torn-frame", "engine/wal/wal.c",
     "    wal->must_seal = wal->writer.damaged;", "    wal->must_seal = false;",
     "engine/test_recovery_rotation"),
    ("lost-end-overlooked", "engine/wal/replay.c",
     "            *continues = frame.first_sequence == replay->next_sequence;",
     "            replay->next_sequence = frame.first_sequence;",
     "engine/test_recovery_rotation"),
    ("link-kept-by-a-detached-request", "engine/write/request.c",
     "    list->first = request->next;\n    request->next = NULL;\n",
     "    list->first = request->next;\n", "engine/test_write_rereads"),
    ("manual-look-for-due-work", "engine/jobs/jobs.c",
     "    background->mu.manual_pending = false;\n",
     "    background->mu.manual_pending = background->mu.due_pending = false;\n",
     "engine/test_write_stalls"),
    ("failures-never-tried-again", "engine/core/background.c",
     "    bool due = waits && env_mono_us(background->core->env) >= background->mu.retry_at_us;",
     "    bool due = waits && background->mu.retry_at_us == 0;", "engine/test_compaction_failures"),
    ("failed-manifest-left-behind", "engine/manifest/manifest.c",
     "if (status != VARVE_EXISTS) {", "if (status == VARVE_EXISTS) {",
     "engine/test_faults_full_disk_ends"),
    ("older-value-shown", "engine/read/lookup.c",
     "for (size_t l = 0; l < VARVE_LEVELS_MAX; l++) {\n"
     "        for (size_t r = 0; r < version->levels[l].run_count; r++)",
     "for (size_t l = 0; l < VARVE_LEVELS_MAX; l++) {\n"
     "        for (size_t r = version->levels[l].run_count; r-- > 0;)", "engine/test_model_random"),
    ("lock-hangs-on-a-file", "os/env_posix.c",
     "lock->dir_locked = lock_call(fd, LOCK_EX | LOCK_NB) == 0;", "lock->dir_locked = true;",
     "engine/test_core_store_dir"),
    ("lock-outlives-the-process", "os/process.c",
     "        close(own->fd);\n        own->fd = -1;", "        own->fd = -1;",
     "engine/test_core_store_dir"),
    ("files-under-standard-streams", "os/process.c",
     "    if (fd < 0 || fd >= FD_MIN)", "    if (fd != -2)", "engine/test_core_store_dir"),
    ("another-engine-not-recognised", "engine/core/store_dir.c",
     "    status = kind_check(dir, ret_error);", "    (void)kind_check;",
     "engine/test_core_store_dir"),
    ("planted-link-followed", "engine/backup/staged_dir.c",
     "dir->in_place ? 0 : ENV_HOLD_NO_LINKS", "0", "engine/test_core_store_dir"),
    ("new-store-not-named", "engine/core/store_dir.c",
     "        filename_parent(path, dir->path);", "        filename_parent(path, \"/store/x\");",
     "engine/test_core_store_dir"),
    ("sweep-before-the-log-is-durable", "engine/compaction/sweep.c",
     "durable = wal_sync_all(job->sweep->wal) == VARVE_OK;", "durable = true;",
     "engine/test_compaction_sweep"),
    ("sweep-below-a-snapshot", "engine/compaction/probe.c",
     "entry_user_key(table->key), it->keep_sequence)",
     "entry_user_key(table->key), ENTRY_SEQUENCE_MAX)",
     "engine/test_compaction_sweep"),
    ("leftovers-go-before-the-manifest-is-safe", "engine/recovery/recovery.c",
     "status = recovery_file_sync(wal->core->env, path);", "(void)path;",
     "engine/test_faults_full_disk"),
    ("puts-take-the-reserve", "engine/write/room.c",
     "size->puts ? write_space_admit_puts_locked(",
     "size->puts && room == NULL ? write_space_admit_puts_locked(",
     "engine/test_faults_full_disk"),
    ("full-disk-is-not-swept", "engine/jobs/housekeeping.c",
     "    background_schedule_sweep(own->background);\n", "",
     "engine/test_compaction_sweep"),
    ("tables-too-large-to-sweep", "engine/core/core.c",
     "space.usable_bytes / TABLE_DISK_FRACTION", "space.usable_bytes",
     "engine/test_faults_full_disk_histories"),
    ("log-too-long-to-flush", "engine/write/space.c",
     "SEGMENT_TABLES * disk.max_table_bytes", "UINT64_MAX",
     "engine/test_faults_full_disk_histories"),
    ("reserve-too-small-to-sweep", "engine/wal/reserve.c",
     "    if (space->is_crowded) {", "    if (false) {",
     "engine/test_faults_full_disk_histories"),
    ("sweep-without-the-reserve", "engine/compaction/sweep.c",
     "!reserve_make_room(sweep->reserve, size.disk_bytes)",
     "size.disk_bytes > core_space(sweep->core).free_bytes",
     "engine/test_compaction_sweep"),
    ("expiry-starts-no-sweep", "engine/compaction/sweep.c",
     "(expired || last->incomplete", "(last->incomplete",
     "engine/test_faults_full_disk_histories"),
    ("sweep-keeps-scattered-tombstones", "engine/compaction/probe.c",
     "status != VARVE_OK || probes->older.found;",
     "status != VARVE_OK || probes->version->by_id.count > 1;",
     "engine/test_compaction_sweep"),
    ("rewrite-drops-a-needed-tombstone", "engine/compaction/probe.c",
     "status != VARVE_OK || probes->older.found;",
     "status != VARVE_OK;",
     "engine/test_model_random"),
    ("rewrite-overlooks-damaged-older-tables", "engine/compaction/probe.c",
     "if (damaged_table_may_hold(probes, user_key))",
     "if (damaged_table_may_hold(probes, user_key) && false)",
     "engine/test_model_damage"),
    ("no-sweep-is-thorough", "engine/compaction/sweep.c",
     "(thorough && size->entries < meta->entry_count)", "false",
     "engine/test_faults_full_disk_histories"),
    ("deletes-use-up-the-reserve", "engine/write/space.c",
     "if (keep.sequence < keep.visible)", "if (false)",
     "engine/test_faults_full_disk_histories"),
    ("floor-stays-lowered", "engine/wal/reserve.c",
     "bytes / RESERVE_FLOOR_FRACTION > atomic_load(&reserve->floor_bytes)", "false",
     "engine/test_faults_full_disk_histories"),
    ("level0-stops-a-crowded-disk", "engine/write/stall.c",
     "core_space(stall->core).is_crowded", "false",
     "engine/test_faults_full_disk_histories"),
    ("crowded-later-than-compactions-stop", "engine/core/core.c",
     "core_compaction_needs(space.store_bytes)", "space.store_bytes + space.store_bytes / 4",
     "engine/test_faults_full_disk"),
    ("deletes-outrun-a-paused-sweep", "engine/compaction/sweep.c",
     "thorough && (has_writes || fits_now)", "thorough && has_writes",
     "engine/test_compaction_sweep"),
    ("compaction-that-cannot-fit", "engine/jobs/jobs.c",
     "compaction_fits(compaction) ?", "true ?",
     "engine/test_faults_full_disk_histories"),
    ("flush-that-cannot-fit", "engine/compaction/flush.c",
     "return *ret_too_large ? status_raise(VARVE_NO_SPACE) : status;", "return status;",
     "engine/test_faults_full_disk_histories"),
    ("refused-put-fills-the-disk", "engine/wal/wal.c",
     "core_space(wal->core).free_bytes < bytes", "false",
     "engine/test_faults_full_disk_histories"),
    ("hidden-entries-count-as-live", "engine/jobs/garbage_sample.c",
     "sampling->probes.newer.found ||",
     "false ||",
     "engine/test_compaction_garbage"),
    ("garbage-counts-uncompressed", "engine/jobs/garbage_sample.c",
     "if (is_compressed && live_bytes > 0",
     "if (false && is_compressed && live_bytes > 0",
     "engine/test_compaction_garbage"),
    ("tombstones-weigh-nothing", "engine/jobs/garbage.c",
     "max_double(droppable_part, DROPPABLE_PART_MIN)",
     "max_double(droppable_part, 1)",
     "engine/test_compaction_garbage"),
    ("tiny-store-flushes-for-each-delete", "engine/jobs/garbage.c",
     "max_double(bytes_min, TRICKLE_UNFLUSHED_BYTES_MIN)",
     "max_double(bytes_min, 0)",
     "engine/test_compaction_garbage"),
    ("small-runs-rewrite-the-next-level", "engine/plan/units.c",
     "|| runs < 2)",
     "|| runs < 200)",
     "engine/test_compaction_garbage"),
    ("thin-tier-rewrites-the-last-level", "engine/plan/tiered.c",
     ".must_pay = true",
     ".must_pay = false",
     "engine/test_plan_planner"),
    ("survivors-stay-in-tiny-tables", "engine/plan/rewrite.c",
     "if (index == 0 ||",
     "if (true ||",
     "engine/test_compaction_garbage"),
    ("earlier-writes-pay-for-scans", "engine/jobs/housekeeping.c",
     "payment, spent + credit_max)",
     "payment, UINT64_MAX)",
     "engine/test_compaction_garbage"),
    ("large-garbage-stays", "engine/jobs/garbage_sample.c",
     "if (offset < handle.offset && seek",
     "if (false && seek",
     "engine/test_compaction_garbage"),
    ("busy-store-keeps-its-garbage", "engine/jobs/garbage.c",
     "#define LIMIT_UNDER_LOAD 0.4",
     "#define LIMIT_UNDER_LOAD 4.0",
     "engine/test_compaction_garbage"),
    ("small-disk-fills-with-garbage", "engine/jobs/garbage.c",
     "(double)space->free_bytes / 2",
     "(double)space->free_bytes * 2e9",
     "engine/test_compaction_garbage"),
    ("superseded-entries-not-counted", "engine/compaction/merge.c",
     "if (state->newer != 0)", "if (false)", "engine/test_compaction_garbage"),
    ("release-asks-for-nothing", "engine/jobs/garbage.c",
     "keep.sequence != last.horizon ||",
     "false ||",
     "engine/test_compaction_garbage"),
    ("garbage-in-the-way-of-scans-stays", "engine/read/db_iterator.c",
     "it->garbage < GARBAGE_MIN", "it->garbage < UINT64_MAX", "engine/test_compaction_garbage"),
    ("versions-between-snapshots-stay", "engine/compaction/merge.c",
     "    } else if (!new_key) {", "    } else if (false) {",
     "engine/test_read_snapshot"),
    ("versions-of-later-snapshots-dropped", "engine/core/snapshot.c",
     "    return sequence <= keep->newest;", "    return false;", "engine/test_read_snapshot"),
    ("iterator-renewed-without-a-snapshot", "engine/read/iterate.c",
     "        snapshot_add(iterators->versions, &source->snapshot);",
     "        snapshot_add(iterators->versions, &source->snapshot),\n"
     "            snapshot_remove(iterators->versions, &source->snapshot),\n"
     "            source->is_registered = false;", "engine/test_read_snapshot"),
    ("garbage-in-a-table-stays", "engine/jobs/garbage_sample.c",
     "table->meta.superseded_count > 0",
     "false",
     "engine/test_compaction_garbage"),
    ("expiry-asks-for-nothing", "engine/jobs/garbage.c",
     "keep.time_ms >= last.next_expiry_ms ||",
     "false ||",
     "engine/test_compaction_garbage"),
    ("deletes-stay-in-an-idle-memtable", "engine/jobs/garbage.c",
     "if (memtable_entry_count(active) > 0)",
     "if (false)",
     "engine/test_compaction_garbage"),
    ("scans-leave-deletes-in-the-memtable", "engine/jobs/housekeeping.c",
     "if (memtable_deletes(read_state->active) > 0)",
     "if (false)",
     "engine/test_compaction_garbage"),
    ("a-trickle-is-a-load", "engine/core/core.c",
     "written < until ||", "written < 0 * until ||",
     "engine/test_compaction_garbage"),
    ("follower-skips-a-dropped-segment", "engine/wal/segments.c",
     "    return is_gone ? status_raise(VARVE_HISTORY_GONE) : VARVE_OK;",
     "    return is_gone ? VARVE_OK : VARVE_OK;", "engine/test_changes_history"),
    ("lost-commit-not-noticed", "engine/wal/segments.c",
     "segment->before <= position && position <= segment->last;",
     "!is_gone && position <= segment->last;", "engine/test_recovery_power_cut"),
    ("feed-use-not-recorded", "engine/changes/feed.c",
     ".feed_in_use = in_use};", ".feed_in_use = false};", "engine/test_recovery_power_cut"),
    ("wake-up-misses-a-subtree", "engine/changes/interval_tree.c",
     "        node->max_end = child->max_end;", "        node->max_end = node->end;",
     "engine/test_changes_following"),
    ("kept-segments-fill-the-disk", "engine/wal/wal.c",
     "const bool had_kept = wal->segments.kept_bytes > 0;", "const bool had_kept = false;",
     "engine/test_changes_history"),
    ("synced-before-the-seal", "engine/wal/wal.c",
     "                                   : wal_seal_locked(wal);", ": VARVE_OK;",
     "engine/test_recovery_rotation"),
    ("node-reads-without-a-barrier", "service/core/barrier.c",
     "work->barrier_status : work_pause(work, RETRY_BARRIER);", "work->barrier_status : VARVE_OK;",
     "cluster/test_replication.py::Three::test_each_read_passes_a_barrier_and_plain_writes_do_not"),
    ("node-shares-an-earlier-barrier", "cluster/queue.c",
     "        push(&queue->barriers, request);",
     "push(channel_is_awaited(queue->channels) ? &queue->channels->barriers "
     ": &queue->barriers, request);",
     "unit/cluster/test_cluster_queue"),
    ("node-reads-before-it-has-applied", "cluster/reader.c",
     "while (cluster->mu.last_hashed < version)", "while (false)",
     "cluster/test_follower_reads.py::Three::test_a_read_waits_for_a_node_that_is_behind"),
    ("node-overlooks-a-fourth-voter", "cluster/reader.c",
     "other_entries <= reader->other_entries ?", "true ?",
     "cluster/test_follower_reads.py::Growing"),
    ("node-reads-an-expired-key", "service/core/barrier.c",
     "expires_at_ms > due_ms ?", "true ?",
     "cluster/test_follower_reads.py::Three::test_an_expired_key_is_not_read"),
    ("node-reads-past-a-write-in-doubt", "cluster/queue.c",
     "queue->has_reader && !is_in_doubt(queue)", "queue->has_reader",
     "unit/cluster/test_cluster_queue"),
    ("node-calls-a-sent-write-refused", "cluster/queue.c",
     "writes[i], VARVE_OUTCOME_UNKNOWN);", "writes[i], status);",
     "unit/cluster/test_cluster_queue"),
    ("node-takes-results-of-an-older-entry", "cluster/queue.c",
     "entry->number != channel->number)", "entry->number > channel->number)",
     "unit/cluster/test_cluster_queue"),
    ("loop-takes-all-of-a-shared-listener", "service/net/loop.c",
     "if (has_its_share(loop))", "if (false)",
     "server/http/test_tls.py::Starting::"
     "test_the_connections_of_an_inherited_socket_are_spread_over_the_loops"),
    ("upload-is-blamed-for-a-slow-server", "service/net/connection.c",
     "connection->has_backlog && unread > 0", "false", "unit/service/test_service_connection"),
    ("token-takes-all", "service/core/quota.c",
     "others + amount <= free_for_locked(pool, reservation);", "others > 0;",
     "unit/service/test_service_quota"),
    ("lines-take-no-turns", "service/core/quota.c",
     "        account->served_at = ++pool->serve_count;\n", "", "unit/service/test_service_quota"),
    ("exports-keep-a-full-disk", "service/net/connection.c",
     "shortage->of_space_ms != 0;", "false;",
     "server/http/test_quotas.py::EndOfAWait::test_a_node_without_space_cuts_its_exports"),
    ("other-keys-overfill-a-cache", "service/core/eviction.c",
     "bytes_estimated(evictor, index) >", "bytes_at_most(evictor, &evictor->estimates[index]) >",
     "server/routes/test_caches.py::Eviction::test_writes_of_other_keys_hold_up_no_put"),
    ("tombstones-are-nobodys", "service/core/work.c",
     "status == VARVE_OK && ranges->amount > 0", "status == VARVE_OK && ranges->amount > 100",
     "server/http/test_quotas.py::OneNode::test_range_tombstones"),
    ("many-tombstones-stay", "engine/jobs/housekeeping.c",
     "later = ranges_retire(own);", "later = false && ranges_retire(own);",
     "engine/test_range_deletion"),
    ("node-trims-what-one-disk-has", "cluster/maintenance.c",
     "second != 0 ? second : highest;", "highest;", "unit/cluster/test_cluster_trim"),
    ("node-keeps-a-wrong-file", "client/download.c",
     "offset == file->bytes && crc == file->crc ?", "offset == file->bytes ?",
     "unit/cluster/test_cluster_snapshot_transfer"),
    ("node-opens-a-checkpoint-that-is-too-old", "cluster/node.c",
     "    if (status != VARVE_HISTORY_GONE)\n", "    if (true)\n",
     "cluster/test_replication.py::SlowFetch"),
    ("node-reads-all-files-in-each-round", "cluster/snapshot_transfer.c",
     " || is_in_place(job, &job->list.files[i])", "",
     "unit/cluster/test_cluster_snapshot_transfer"),
    ("node-reads-all-tables-for-each-checkpoint", "cluster/checkpoints.c",
     "has_earlier ? earlier : NULL", "NULL", "unit/cluster/test_cluster_snapshot_transfer"),
    ("node-makes-checkpoints-side-by-side", "cluster/checkpoints.c",
     "atomic_exchange(&checkpoints->is_making, true)", "false",
     "cluster/test_replication.py::SlowCheckpoint"),
    ("node-leaves-a-busy-peer", "cluster/snapshot_transfer.c",
     "is_busy || (timed_out", "(timed_out", "unit/cluster/test_cluster_snapshot_transfer"),
    ("sweep-continues-on-a-disk-with-room", "engine/compaction/sweep.c",
     "        if (has_room)\n            break;\n", "", "engine/test_compaction_sweep"),
    ("node-writes-without-a-fence", "cluster/etcd/log.c",
     "    request.n_compare = compare_count;\n", "",
     "cluster/test_replication.py::SeparateEtcd"),
    ("node-reads-after-a-failed-barrier", "service/core/barrier.c",
     "work->has_barrier ? work->barrier_status :", "work->has_barrier ? VARVE_OK :",
     "cluster/test_replication.py::CutOff"),
    ("node-counts-a-ttl-from-its-own-clock", "engine/api.c",
     "    if (core_is_replica(&db->core))\n        return expiry_mark_duration(ms);\n", "",
     "engine/test_replica_replica"),
    ("node-keeps-an-expiry-by-the-wall-clock", "engine/api_read.c",
     "expires_ms != 0 ? expiry_mark(expires_ms) : 0,", "expires_ms,",
     "engine/test_replica_replica"),
    ("node-believes-the-larger-estimate", "cluster/clock.c",
     "min_u64(estimate_ms, clock->second", "max_u64(estimate_ms, clock->second",
     "unit/cluster/test_cluster_clock"),
    ("node-believes-one-wall-clock", "cluster/clock.c",
     "} else if (!is_alone) {", "} else if (false) {", "unit/cluster/test_cluster_clock"),
    ("node-believes-a-time-before-its-claim", "cluster/clock.c",
     "claim_applied_ms = now_ms;\n        return;\n", "claim_applied_ms = now_ms;\n",
     "unit/cluster/test_cluster_clock"),
    ("node-resumes-without-listening", "cluster/clock.c",
     "claim_applied_ms + CLOCK_PROBE_MS)", "claim_applied_ms)", "unit/cluster/test_cluster_clock"),
    ("node-without-a-store-takes-any-offset", "cluster/clock.c",
     "node->clock_offset_ms < offset_ms)", "offset_ms == INT64_MAX)",
     "unit/cluster/test_cluster_clock"),
    ("node-resumes-the-time-twice", "cluster/clock.c",
     "return is_outdated ? 0 : entry->time_ms;", "return entry->time_ms;",
     "unit/cluster/test_cluster_clock"),
    ("node-keeps-its-clock-when-the-time-resumes", "cluster/applier.c",
     "if (clock_is_resumed_by(record, time_before_ms))", "if (false)",
     "cluster/test_replication.py::Clocks"),
    ("node-trusts-its-clock-after-an-absence", "cluster/proposer.c",
     "if (may_be_outdated)", "if (false)", "cluster/test_replication.py::Clocks"),
    ("node-syncs-under-the-lock", "engine/replica/replica.c",
     "wal_sync_unlocking(wal);", "wal_sync_segment(replica->core, &wal->writer);",
     "cluster/test_replication.py::Health::test_a_sync_that_hangs_delays_no_request"),
    ("node-gives-a-slow-etcd-time-too-late", "cluster/queue.c",
     "queue->timed_out_ms < ELECTION_MS", "queue->timed_out_ms < 8 * wait_ms",
     "unit/cluster/test_cluster_queue"),
    ("node-waits-away-its-timeout", "cluster/queue.c",
     " && 2 * wait_ms <= long_ms)", ")", "unit/cluster/test_cluster_queue"),
    ("node-forgets-its-addresses", "cluster/node.c",
     "target.sockets.count == 0 ? resolve(", "true ? resolve(",
     "cluster/test_replication.py::Health::test_a_node_reconnects_without_the_name_server"),
    ("node-far-behind-is-ready", "cluster/applier.c",
     "applied_sent_ms, record->sent_ms);", "applied_sent_ms, applier->progress_ms);",
     "cluster/test_replication.py::Health::test_a_node_that_falls_behind_is_not_healthy"),
    ("node-admits-what-one-disk-takes", "cluster/headroom.c",
     "limits[count / 2];", "limits[0];", "unit/cluster/test_cluster_headroom"),
    ("node-admits-beyond-its-own-disk", "cluster/headroom.c",
     "min_u64(headroom->own_limit, headroom->majority_limit)", "headroom->majority_limit",
     "unit/cluster/test_cluster_headroom"),
    ("node-counts-the-room-of-one-without-a-store", "cluster/headroom.c",
     "if (node->headroom_version == 0)", "if (false)", "unit/cluster/test_cluster_headroom"),
    ("node-gives-away-the-room-of-etcd", "cluster/maintenance.c",
     "if (shares_disk)", "if (shares_disk && false)",
     "cluster/test_replication.py::Space::test_what_etcd_may_still_grow_is_no_room"),
    ("node-refuses-deletes-when-full", "cluster/queue.c",
     "return proposal->has_puts ? proposal", "return true ? proposal",
     "unit/cluster/test_cluster_queue"),
    ("node-refuses-puts-and-is-healthy", "service/metrics/health.c",
     "if (reason != NULL && health_state_serves(health->state))", "if (false)",
     "cluster/test_replication.py::Space::test_puts_need_room_on_this_node_and_on_a_majority"),
    ("node-admits-the-whole-room", "cluster/headroom.c",
     " / max_u64(headroom->node_count, 1);", ";", "unit/cluster/test_cluster_headroom"),
    ("node-admits-by-an-old-figure", "cluster/headroom.c",
     "node->is_silent ? headroom->last_version : node->headroom_version;",
     "headroom->last_version;",
     "unit/cluster/test_cluster_headroom"),
    ("node-sends-more-than-its-allowance", "cluster/queue.c",
     "left_of(queue->write_quota_bytes, in_flight_bytes);", "queue->write_quota_bytes;",
     "unit/cluster/test_cluster_queue"),
    ("node-heals-because-others-are-ready", "cluster/resync.c",
     "if (has_synced && !node->is_silent", "if (!node->is_silent",
     "unit/cluster/test_cluster_headroom"),
    ("node-heals-on-an-old-witness", "cluster/resync.c",
     "resync_has_witnesses(&resync->nodes, name, revision)",
     "resync_has_witnesses(&resync->nodes, name, 1)",
     "cluster/test_replication.py::Space::"
     "test_a_witness_must_have_what_was_written_after_the_fault"),
    ("node-heals-onto-a-disk-that-is-too-small", "cluster/resync.c",
     "bytes / SPARE_DIVISOR) >= bytes)", "bytes / SPARE_DIVISOR) > 0)",
     "cluster/test_replication.py::SmallDisk"),
    ("node-heals-beside-another", "cluster/etcd/log.c",
     " && !is_forgotten(&holder, listed))", " && false)",
     "cluster/test_replication.py::Space::test_one_node_at_a_time_heals_itself"),
    ("node-keeps-no-log-for-a-fetch", "cluster/maintenance.c",
     "if (node->makes_progress && ", "if (false && ", "unit/cluster/test_cluster_trim"),
    ("node-does-not-slow-down-for-a-fetch", "cluster/queue.c",
     "pauses = queue->is_slowed &&", "pauses = false &&", "unit/cluster/test_cluster_queue"),
    ("node-keeps-the-log-for-a-fetch-for-ever", "cluster/maintenance.c",
     "if (log_bytes > LOG_SPARED_FACTOR * keep_bytes)", "if (false)",
     "unit/cluster/test_cluster_trim"),
    ("replica-keeps-its-reserve-from-admitted-puts", "engine/replica/replica.c",
     "    size.puts = false;\n", "", "engine/test_replica_replica"),
    ("replica-sum-misses-its-own-entry", "engine/replica/replica.c",
     "if (batch->conditions.count > 0 || batch->sum.is_set)", "if (batch->conditions.count > 0)",
     "engine/test_replica_sum"),
    ("replica-sum-drops-the-expiry", "engine/replica/sum.c",
     "    if (exists)\n        op.attributes.expires_at_ms = old.state.expires_ms;\n", "",
     "engine/test_replica_sum"),
    ("node-lets-sums-starve-a-transaction", "cluster/queue.c",
     "if (waiting_of(request)->proposal.is_sum) /*", "if (false) /*",
     "unit/cluster/test_cluster_queue"),
    ("node-admits-compressed-bytes", "cluster/queue.c",
     "proposal->has_puts ? proposal->unpacked_bytes : 0;",
     "proposal->has_puts ? proposal->bytes.size : 0;", "unit/cluster/test_cluster_queue"),
    ("node-unpacks-without-a-bound", "cluster/queue.c",
     "<= QUEUE_UNPACKED_BYTES_MAX);", "<= SIZE_MAX);", "unit/cluster/test_cluster_queue"),
    ("node-keeps-its-lanes-when-etcd-is-slow", "cluster/queue.c",
     "if (is_slow && queue->last_open_channel > 0)", "if (false)",
     "unit/cluster/test_cluster_queue"),
    ("node-overtakes-a-write-in-doubt", "cluster/queue.c",
     "    if (!is_in_doubt(queue)) {", "    {", "unit/cluster/test_cluster_queue"),
    ("node-ends-a-batch-before-its-parts", "cluster/queue.c",
     "settled_parts(queue, upload) == upload->part_count &&", "",
     "unit/cluster/test_cluster_queue"),
    ("node-drops-parts-that-are-in-flight", "cluster/queue.c",
     "settled_parts(queue, &upload) == upload.taken_parts)", "true)",
     "unit/cluster/test_cluster_queue"),
    ("node-keeps-its-lanes-after-a-failure", "cluster/queue.c",
     "    queue->last_open_channel = 0;\n", "", "unit/cluster/test_cluster_queue"),
    ("token-list-is-not-compared", "cluster/etcd/log.c",
     "{.tokens_revision = &proposal->tokens_revision}", "{0}",
     "cluster/test_cluster_tokens.py::Three::test_a_paused_node_writes_nothing_by_its_old_list"),
    ("token-outlives-its-list-in-the-queue", "cluster/tokens.c",
     "queue_reject_waiting(&cluster->mu.queue, finished);", "",
     "cluster/test_cluster_tokens.py::Three::test_a_paused_node_writes_nothing_by_its_old_list"),
    ("token-change-ignores-a-conflict", "cluster/etcd/log.c",
     'grpc_fail(channel, VARVE_CONFLICT, "others keep changing the list")', "VARVE_OK",
     "cluster/test_cluster_tokens.py::Three::test_twenty_at_once_with_kills"),
    ("node-evicts-by-its-own-rules", "service/core/eviction.c", "text = agreed;", "",
     "cluster/test_cluster_tokens.py::Differing"),
    ("node-claims-only-one-lane", "cluster/etcd/log.c",
     "for (size_t channel_index = 1; channel_index < LOG_PROPOSAL_CHANNELS; channel_index++)",
     "for (size_t channel_index = 1; false; channel_index++)",
     "cluster/test_replication.py::Three::test_a_claim_fences_all_lanes"),
    ("member-creates-while-a-host-is-silent", "cluster/members/members.c",
     "host < hosts->at + hosts->count; host++) {\n        struct host_answer answer;",
     "host < hosts->at; host++) {\n        struct host_answer answer;",
     "cluster/test_members.py::Life"),
    ("member-removed-at-the-cost-of-the-quorum", "cluster/members/members.c",
     "2 * failed >= voters", "2 * failed > voters", "cluster/test_members.py::Life"),
    ("member-takes-clients-without-a-certificate", "cluster/members/child.c",
     '"%sCLIENT_CERT_AUTH=true\\n%sTRUSTED_CA_FILE=', '"%sCLIENT_CERT_AUTH=false\\n%sUNUSED=',
     "cluster/test_members.py::Mistakes::test_the_secret_gives_tls_and_tokens_and_can_be_changed"),
    ("tool-takes-an-older-store", "programs/tool/recovery.c", "if (highest > own->revision)",
     "if (false)", "cluster/test_cluster_recovery.py::Recovery::test_new_addresses_lose_nothing"),
    ("tool-replaces-a-cluster-with-a-quorum", "programs/tool/recovery.c",
     "must_be_off || may_have_quorum(answer)", "must_be_off",
     "cluster/test_cluster_recovery.py::Recovery::test_new_addresses_lose_nothing"),
    ("tool-ignores-a-silent-machine", "programs/tool/recovery.c", "has_unknown = true;", "",
     "cluster/test_cluster_recovery.py::Recovery::test_a_loss_is_announced_and_no_data_deleted"),
    ("tool-trusts-an-old-list", "programs/tool/recovery.c",
     "if (!is_in_old_cluster(recovery, ret_answer))", "if (true)",
     "cluster/test_cluster_recovery.py::Recovery::test_a_member_that_only_others_know_counts"),
    ("tool-deletes-the-data-of-etcd", "cluster/members/folder.c", "status = folder_put_data_aside(",
     "status = folder_discard_data(",
     "cluster/test_cluster_recovery.py::Recovery::test_a_loss_is_announced_and_no_data_deleted"),
    ("joiner-votes-before-it-has-the-store", "cluster/members/join.c", "return voters % 2 == 1;",
     "return false;",
     "cluster/test_joining.py::Joins::test_a_failure_at_any_step_costs_the_first_machine_no_write"),
    ("joiner-votes-at-once-as-the-fourth", "cluster/members/join.c", "return voters % 2 == 1;",
     "return voters == 1;",
     "cluster/test_joining.py::Joins::test_a_slow_learner_stays_and_the_next_one_waits"),
    ("joiner-counts-for-puts", "cluster/proposer.c",
     "record.synced_version = record.headroom_version = 0;", "record.synced_version = 0;",
     "cluster/test_joining.py::Joins::test_a_failure_at_any_step_costs_the_first_machine_no_write"),
    ("joiner-counts-for-trimming", "cluster/proposer.c",
     "record.synced_version = record.headroom_version = 0;", "record.headroom_version = 0;",
     "cluster/test_joining.py::Joins::test_a_failure_at_any_step_costs_the_first_machine_no_write"),
    ("joiner-ignores-the-size-of-the-store", "cluster/members/join.c",
     "source, store == STORE_EMPTY)", "source, false)",
     "cluster/test_joining.py::Joins::test_a_machine_checks_its_disks_first"),
    ("joiner-does-not-say-that-it-waits", "cluster/members/join.c",
     "wait_for(members, waits_for_learner,", "wait_for(members, waits_for_change,",
     "cluster/test_joining.py::Joins::test_a_slow_learner_stays_and_the_next_one_waits"),
    ("joiner-leaves-its-record", "cluster/maintenance.c",
     "status = forget_failed_joins(maintenance);", "status = VARVE_OK;",
     "cluster/test_joining.py::Joins::test_a_dead_joiner_leaves_no_trace_and_can_return"),
    ("joiner-is-dead-if-slow", "cluster/members/etcd_maintenance.c",
     "probe_is_alive(members, learner)", "false",
     "cluster/test_joining.py::Joins::test_a_slow_learner_stays_and_the_next_one_waits"),
    ("joiner-replaces-its-successor", "cluster/members/join.c",
     "!may_rejoin || find_namesake(members, list) != NULL", "!may_rejoin",
     "cluster/test_joining.py::Successors::test_a_replaced_learner_does_not_replace_its_successor"),
    ("joiner-claims-the-name-of-its-successor", "cluster/proposer.c",
     "!await_membership(proposer) || ", "", "cluster/test_joining.py::Successors"),
    ("etcd-without-a-vote-is-ready", "cluster/health.c", "serves && members_has_vote(members)",
     "serves",
     "cluster/test_supervision.py::Damage::"
     "test_data_stays_if_it_is_intact_or_the_others_have_no_quorum"),
    ("etcd-is-replaced-for-a-port-in-use", "cluster/members/child.c", "return CHILD_CANNOT_RUN;",
     "return CHILD_DAMAGED;",
     "cluster/test_supervision.py::Damage::"
     "test_data_stays_if_it_is_intact_or_the_others_have_no_quorum"),
    ("etcd-loses-its-data-without-a-quorum", "cluster/members/join.c",
     "        explain_missing_list(members);",
     "if (members->damaged_exits > 3) forget_member(members); explain_missing_list(members);",
     "cluster/test_supervision.py::Damage::"
     "test_data_stays_if_it_is_intact_or_the_others_have_no_quorum"),
    ("etcd-starts-its-old-id-without-a-wal", "cluster/members/folder.c",
     "entry != NULL || errno != 0;", "true;",
     "cluster/test_supervision.py::Damage::test_a_damaged_member_is_replaced_under_a_new_id"),
    ("etcd-does-not-return-after-its-removal", "cluster/members/join.c",
     "members->membership.is_replacing = true;", "",
     "cluster/test_supervision.py::Damage::test_a_damaged_member_is_replaced_under_a_new_id"),
    ("etcd-is-restarted-at-the-cost-of-the-quorum", "cluster/members/watchdog.c",
     "return 2 * others > view->voters;", "return true;",
     "cluster/test_supervision.py::Restarts::"
     "test_a_hung_member_is_restarted_and_a_needed_one_is_not"),
    ("etcd-is-restarted-on-all-machines-at-once", "cluster/members/watchdog.c", "if (goes_first)",
     "if (false)",
     "cluster/test_supervision.py::Restarts::test_deaf_members_are_restarted_one_at_a_time"),
    ("etcd-stays-deaf", "cluster/members/watchdog.c", "probe_is_deaf(members, &members->local)",
     "false",
     "cluster/test_supervision.py::Restarts::test_deaf_members_are_restarted_one_at_a_time"),
    ("etcd-is-restarted-without-back-off", "cluster/members/watchdog.c", "watchdog->doublings + 1",
     "0",
     "cluster/test_supervision.py::Restarts::"
     "test_long_warnings_are_readable_and_restarts_back_off"),
    ("etcd-is-logged-as-raw-json", "cluster/members/child.c", "line[0] == '{'", "false",
     "cluster/test_supervision.py::Restarts::"
     "test_long_warnings_are_readable_and_restarts_back_off"),
    ("etcd-that-is-full-counts-as-no-cluster", "cluster/members/join.c",
     " && is_cluster_new(members, &hosts)", "", "cluster/test_supervision.py::FullDisks"),
    ("secret-of-a-container-may-be-writable", "os/secret_file.c", "(info->st_mode & S_IWOTH) == 0",
     "true", "install/test_containers.py::Containers::test_one_server_with_compose"),
    ("takeover-keeps-what-an-attempt-left", "cluster/shards/mover.c",
     "status = delete_keys(mover, buf_slice(&copier->last_key));", "status = VARVE_OK;",
     "cluster/test_moves.py::Moves"),
    ("takeover-skips-the-changes-meanwhile", "cluster/shards/copier.c",
     "        return resume(copier, strtoull(dot + 1, NULL, 10));\n",
     "        (void)!resume(copier, strtoull(dot + 1, NULL, 10));\n",
     "cluster/test_moves.py::Large::test_the_next_driver_continues"),
    ("move-stops-before-the-freeze", "cluster/shards/mover.c",
     "frozen = copier->source->map_revision;", "frozen = 0;", "cluster/test_moves.py::Moves"),
    ("move-skips-deletes", "cluster/shards/copier.c",
     "    if (!copier->has_all_pages &&",
     "    if (op->kind == ENTRY_DELETE)\n        return VARVE_OK;\n"
     "    if (!copier->has_all_pages &&", "cluster/test_moves.py::Moves"),
    ("restored-group-trusts-its-map", "cluster/shards/placement.c",
     "if (map->history != history) {", "if (history == 0) {", "cluster/test_groups.py"),
    ("second-owner-keeps-serving", "cluster/shards/claims.c",
     "(void)!group_write(client, other);", "", "cluster/test_groups.py"),
    ("merge-ignores-coverage", "service/proxy/proxy.c",
     "if (!merge_covers_all_slots(exchange->forward)) {", "if (exchange->forward->count == 0) {",
     "cluster/test_forward.py::Failures::test_a_partial_answer_is_no_success"),
    ("merge-passes-a-truncated-page", "service/proxy/merge.c",
     "is_used_up |= !source->has_item && source->is_truncated;", "",
     "cluster/test_forward.py::Forwarding::test_a_page_ends_where_a_groups_page_does"),
    ("forwarded-write-sent-twice", "cluster/shards/peer_call.c",
     "if (call->is_sent && call->writes)", "if (call->is_paused && call->writes)",
     "cluster/test_forward.py::Forwarding::test_a_write_without_a_response_is_not_sent_again"),
]


def run(command, cwd, **extra):
    return subprocess.run(command, cwd=cwd, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                          stderr=subprocess.STDOUT, text=True, errors="replace", **extra)


def compile_entry(build, source):
    """The build's own command for a source of a static library, of varve or of varve-tool."""
    for entry in json.loads((build / "compile_commands.json").read_text()):
        file = (pathlib.Path(entry["directory"]) / entry["file"]).resolve()
        if file == source.resolve() and re.search(r"libvarve-|/varve(-tool)?\.p/", entry["output"]):
            return entry
    raise SystemExit(f"{source}: the build does not compile it")


def link_command(build, program):
    text = run(["ninja", "-t", "commands", program], build).stdout.strip().splitlines()
    if not text:
        raise SystemExit(f"{program}: the build does not know it")
    return shlex.split(text[-1])


def mutant_object(build, bug, folder):
    name, file, old, new, _ = bug
    source = TOP / "src" / file
    text = source.read_text()
    mutant = folder / pathlib.Path(file).name
    mutant.write_text(text.replace(old, new))
    entry = compile_entry(build, source)
    command = shlex.split(entry["command"])
    output = folder / (mutant.stem + ".o")
    for index, word in enumerate(command):
        if word == "-o":
            command[index + 1] = str(output)
        elif word in ("-MF", "-MQ"):
            command[index + 1] = str(folder / "depend")
        elif (pathlib.Path(entry["directory"]) / word).resolve() == source.resolve():
            command[index] = str(mutant)
    done = run(command + ["-Wno-error"], entry["directory"])
    if done.returncode != 0:
        raise SystemExit(f"{name}: does not compile\n{done.stdout}")
    return output


def check_up_to_date():
    """Checks that the edits of all bugs still apply, not only of those that run today."""
    for name, file, old, _, _ in BUGS:
        count = (TOP / "src" / file).read_text().count(old)
        if count != 1:
            raise SystemExit(f"{name}: {file} has the line {count} times; bring the bug up to date")


def mutant_program(build, bug, program, folder):
    """Links a program of the build with the bug, and returns its path in `folder`."""
    object_file = mutant_object(build, bug, folder)
    command = link_command(build, program)
    executable = folder / "test"
    command = [word for word in command
               if not word.endswith("/%s.o" % bug[1].removeprefix("programs/").replace("/", "_"))]
    at = command.index("-o")
    command[at + 1] = str(executable)
    # The linker uses the first definition of a symbol, so the object file precedes the
    # libraries.
    command.insert(at + 2, str(object_file))
    linked = run(command, build)
    if linked.returncode != 0:
        raise SystemExit(f"{bug[0]}: does not link\n{linked.stdout}")
    return executable


def is_in_python(test):
    return ".py" in test


def run_test(build, test, programs, timeout=None):
    """Runs a test with the programs of the build, and returns the completed process. `programs`
    maps the paths of some of them in the build to replacements."""
    def program(path):
        return str(programs.get(path, build / path))

    with tempfile.TemporaryDirectory(prefix="varve-bug-") as folder:
        environment = dict(os.environ, CK_FORK="no", TMPDIR=folder)
        # The tests must catch the bugs with their standard budget and seed, whichever suite runs.
        for name in ("VARVE_BUDGET", "VARVE_SEED", "PYTEST_ADDOPTS"):
            environment.pop(name, None)
        if not is_in_python(test):
            return run([program("tests/" + test)], folder, env=environment, timeout=timeout)

        environment |= {"VARVED": program("src/programs/varved"),
                        "VARVE": program("src/programs/varve"),
                        "VARVE_TOOL": program("src/programs/varve-tool"),
                        "FAULTS": program("tests/support/c/faults.so")}
        return run(["sh", TOP / "tests/tools/pytest.sh", "--exitfirst", TOP / "tests" / test],
                   folder, env=environment)


@functools.cache
def seconds_to_pass(build, test):
    """How long the test takes without any bug. None if it fails; its output is printed then."""
    began = time.monotonic()
    done = run_test(build, test, {})
    if done.returncode != 0:
        print(done.stdout)
        return None
    return time.monotonic() - began


def program_with(bug, test):
    """The path in the build of the program that gets the bug."""
    name, file = bug[:2]
    if not is_in_python(test):
        return "tests/" + test
    if name.startswith("tool-"):
        return "src/programs/varve-tool"
    if file.startswith(("programs/cli/", "client/")):
        return "src/programs/varve"
    return "src/programs/varved"


def why_not_caught(build, bug, test):
    """None if the test catches the bug."""
    seconds = seconds_to_pass(build, test)
    if seconds is None:
        return "it fails without the bug too"

    program = program_with(bug, test)
    with tempfile.TemporaryDirectory(prefix="varve-bug-") as folder:
        mutant = mutant_program(build, bug, program, pathlib.Path(folder))
        try:
            done = run_test(build, test, {program: mutant},
                            timeout=max(HANG_FACTOR * seconds, HANG_SECONDS_MIN))
        except subprocess.TimeoutExpired:
            return None  # the bug makes it hang

    if done.returncode == 0:
        return "it passes with the bug"
    if is_in_python(test):
        print(*re.findall(r"^E +(.{,150})", done.stdout, re.M)[:1])
        if done.returncode != PYTEST_TESTS_FAILED:
            return f"pytest exits with {done.returncode}"
    return None


def read_commit():
    """The commit of a checkout or of a source archive, whether or not files have been changed."""
    script = TOP / "config/packaging/commit.sh"
    return run(["sh", script], TOP, check=True).stdout.strip().removesuffix("-dirty")


def choose(arguments):
    if arguments.names:
        by_name = {bug[0]: bug for bug in BUGS}
        if unknown := set(arguments.names) - set(by_name):
            raise SystemExit(f"no bug is called {', '.join(sorted(unknown))}")
        return [by_name[name] for name in arguments.names]

    bugs = BUGS
    if arguments.tests_in:
        bugs = [bug for bug in BUGS if is_in_python(bug[4]) == (arguments.tests_in == "python")]
    if arguments.all or os.environ.get("VARVE_BUDGET") == "long":
        return bugs
    return random.Random(read_commit()).sample(bugs, min(arguments.some, len(bugs)))


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("build", type=pathlib.Path)
    parser.add_argument("--all", action="store_true")
    parser.add_argument("--some", type=int, default=3)
    parser.add_argument("--tests-in", choices=("c", "python"))
    parser.add_argument("--by")
    parser.add_argument("--list", action="store_true")
    parser.add_argument("names", nargs="*")
    arguments = parser.parse_intermixed_args()

    check_up_to_date()
    bugs = choose(arguments)
    if arguments.list:
        print(*(bug[0] for bug in bugs), sep="\n")
        return 0

    failed = 0
    for bug in bugs:
        test = arguments.by or bug[4]
        if reason := why_not_caught(arguments.build.resolve(), bug, test):
            print(f"NOT CAUGHT: {bug[0]} by {test}: {reason}", flush=True)
            failed += 1
        else:
            print(f"caught: {bug[0]} by {test}", flush=True)
    print(f"{len(bugs) - failed} passed, {failed} failed, 0 skipped")
    return 1 if failed or not bugs else 0


if __name__ == "__main__":
    sys.exit(main())
