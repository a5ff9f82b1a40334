"""The mutants for the simulation and the forced server. mutants.py explains the rows."""

ENGINE = "simulation/engine/simulate_engine"
TINY_ENGINE = "simulation/engine/simulate_engine_tiny"
CLUSTER = "simulation/cluster/simulate_cluster"

# fmt: off
MUTANTS = [
    ("scan-resumes-behind-a-new-tombstone", "engine/read/db_iterator.c",
     "merged_user_key(it), entry_tag(it->view.sequence, ENTRY_KIND_SEEK));\n\n    /* A backward",
     "merged_user_key(it), entry_key_tag(it->merged->key));\n\n    /* A backward", TINY_ENGINE),
    ("writers-wait-for-a-read-only-store", "engine/write/write_controller.c",
     "must not wait again. */\n    if (", "*/ if (false &&",
     "engine/test_faults_full_disk_callers"),
    ("commit-thread-sleeps-through-its-lead", "engine/write/commit.c",
     "thread_must_lead = true;\n        cond_broadcast(&commit->queue.wake);",
     "thread_must_lead = true;", ENGINE),
    ("feed-looks-before-it-clears", "engine/changes/feed.c",
     "    (void)atomic_exchange(&feed->is_queued, false);\n"
     "    if (feed->mu.armed != NULL && log_end(feed).revision > feed->mu.read.revision)",
     "bool more = feed->mu.armed != NULL && log_end(feed).revision > feed->mu.read.revision;"
     "feed->is_queued = false; if (more)", TINY_ENGINE),
    ("hazard-not-checked-again", "engine/table/hazard_pointers.c",
     "if (atomic_load(&object->hint) != hint) {", "if (false) {", TINY_ENGINE),
    ("queue-waits-for-a-failing-flush", "engine/compaction/manual.c",
     "link = discard_place_locked(background);", ";", "engine/test_faults_full_disk_callers"),
    ("store-time-follows-a-step-ahead", "engine/core/store_clock.c",
     "    set_offset_locked(clock, min_ms);",
     "if (min_ms < 0) time_advance_locked(clock, -min_ms * 1000);"
     "else set_offset_locked(clock, min_ms);", ENGINE),
    ("node-reads-before-it-has-applied", "cluster/replication/read_barrier.c",
     "while (cluster->mu.applied.last_version < version)", "while (false)", CLUSTER),
    ("node-claims-only-one-lane", "cluster/etcd/replicated_log.c",
     "channel_index = 1; channel_index < REPLICATED_LOG_PROPOSAL_CHANNELS;",
     "channel_index = 1; false;", CLUSTER),
    ("node-applies-a-batch-with-an-impossible-add", "engine/replica/replica.c",
     "            *accepted = false;", "*accepted = *accepted && i > 0;", CLUSTER),
    ("node-adds-to-a-counter-from-before-the-entry", "engine/replica/counter_increment.c",
     "if (key_index_get(pending,", "if (increment->position == 0 && key_index_get(pending,",
     CLUSTER),
    ("node-proposes-a-batch-beyond-its-format", "engine/replica/replica.c",
     "if (format >= MIXED_INCREMENTS_FORMAT)", "if (format > 0)", CLUSTER),
    ("batch-frees-its-operations-early", "service/routes/batch.c",
     "        return set_batch_problem(exchange, status);\n    return VARVE_OK;\n}\n\n/* Responds",
     "return set_batch_problem(exchange, status);"
     "if (transaction->conditions.size == 0 && !work_is_rerun(&exchange->work))"
     "batch_ops_deinit(&batch->ops); return VARVE_OK; } /*",
     "server/routes/test_batch.py --forced=normal"),
    ("blocked-pipeline-does-not-queue", "service/resp/resp.c",
     "if (!session->is_readable || !work_is_denied(&session->work))", "if (true)",
     "server/resp/test_resp_limits.py::PipelineWithoutMemory"),
]
