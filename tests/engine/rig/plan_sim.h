/*
 * tests/engine/rig/plan_sim.h: simulates a store that executes the picker's compactions. Entries
 * have a sequence, a kind and an expiry time, but no value. The runs are random and cover the
 * layouts that any combination of options can produce. One or several compactions run at a time.
 * Each plan must keep the versions of each key in order, and tables of the output's run must not
 * overlap. After each compaction, a read must find the key's newest entry; deleted and expired keys
 * must stay absent. Failures fail the test.
 */
#ifndef TESTS_ENGINE_RIG_PLAN_SIM_H
#define TESTS_ENGINE_RIG_PLAN_SIM_H

#include "engine/picker/compaction_units.h"
#include "prng.h"

#define SIM_KEYS 32u
#define SIM_ENTRY_BYTES 10u

struct sim_entry {
    uint64_t sequence; /* 0: no entry */
    enum entry_kind kind;
    uint64_t expires_ms; /* 0: never */
};
struct sim_table {
    struct sim_entry entries[SIM_KEYS];
};
struct sim {
    uint64_t seed;
    struct prng prng;
    struct version *version;
    struct compaction_policy policy;
    struct sim_table *tables; /* indexed by file id */
    uint64_t file_id, run_id, sequence;
    struct sim_entry newest[SIM_KEYS];
    uint64_t plans, moves;
};

/* Fails the test unless `condition` holds, and prints the seed and the plan, which may be NULL. */
#define SIM_EXPECT(sim, plan, condition) sim_expect(sim, plan, condition, #condition, __LINE__)
void sim_expect(const struct sim *sim, const struct compaction_plan *plan, bool condition,
                const char *what, int line);

/* Begins with an empty version. */
void sim_init(struct sim *sim, uint64_t seed);
void sim_deinit(struct sim *sim);
/* One of the SIM_KEYS keys. Each has one byte, and they sort by number. */
struct varve_slice sim_key(unsigned number);

/* Adds a run of random new entries, like the output of a flush, to `level`. */
void sim_add_run(struct sim *sim, uint32_t level);

/* Quarantines a random table, if there is one. The read checks still see its entries, but no
 * compaction reads them. */
void sim_quarantine_random_table(struct sim *sim);

/* A running compaction: its plan, and the edit that will complete it. */
struct sim_compaction {
    struct version *version;
    struct compaction_plan plan;
    struct manifest_edit edit;
};
/* Plans and starts a compaction. Returns false if none can start now. */
bool sim_compaction_begin(struct sim *sim, struct sim_compaction *merge);
/* Installs the output of the compaction in the version. */
void sim_compaction_end(struct sim *sim, struct sim_compaction *merge);

/* Runs compactions, one at a time, until the picker finds none. */
void sim_compact_all(struct sim *sim);

#endif
