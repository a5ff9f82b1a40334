/*
 * tests/engine/rig/repair_rig.h: builds random stores in memory and damages them at random. A
 * recorded store remembers every write, and the bytes on disk that each entry depends on. Failures
 * abort the program.
 */
#ifndef TESTS_ENGINE_RIG_REPAIR_RIG_H
#define TESTS_ENGINE_RIG_REPAIR_RIG_H

#include "crash_env.h"
#include "engine/manifest/store_check.h"
#include "format/sstable.h"
#include "store_rig.h"

#define RECORDED_KEYS 300u
#define RECORDED_WRITES 1200u
#define RECORDED_VALUE_BYTES 40000u

struct recorded_file {
    enum file_kind kind;
    uint64_t id;
};

struct recorded_entry {
    unsigned key;
    uint64_t revision;
    bool deletes; /* a delete, or a put that has expired */
    struct recorded_file file;
    uint64_t offset, end_offset;     /* byte range of the entry's table block or WAL frame */
    struct block_handle value_block; /* zeroed if it has none */
};

/* A store that was closed or killed, with obsolete files, and perhaps with orphans. */
struct recorded_store {
    struct crash_env *disk;
    struct store_files files;
    struct manifest_state state;
    struct recorded_entry writes[RECORDED_WRITES];  /* all writes in order; no files or offsets */
    struct recorded_entry entries[RECORDED_WRITES]; /* the entries that are in live files */
    size_t write_count, entry_count;
};
/* Builds a store by random writes. The caller frees it with recorded_store_free. */
struct recorded_store *recorded_store_new(uint64_t seed);
void recorded_store_free(struct recorded_store *recorded);

/* These functions return static memory, which is valid until the next call. */
struct varve_slice recorded_key(unsigned key);
struct varve_slice recorded_value(unsigned key, uint64_t revision);
const char *recorded_path(struct recorded_file file);

/* The attributes that the put with this revision was given. Its expiry, if any, is far ahead. */
struct varve_attributes recorded_attributes(uint64_t revision);

enum file_damage {
    DAMAGE_FLIP_BIT,
    DAMAGE_WRITE_ZEROS,
    DAMAGE_TRUNCATE,
    DAMAGE_REMOVE,
    DAMAGE_DUPLICATE, /* the file is copied to an unused name */
    DAMAGE_OVERWRITE, /* another file is copied over it */
    DAMAGE_KINDS
};
/* Damages a random file of this kind on `env`, a copy of the recorded store's disk. Returns that
 * file. */
struct recorded_file recorded_store_damage_file(const struct recorded_store *recorded,
                                                struct env *env, enum file_kind kind,
                                                enum file_damage damage, struct prng *prng);

/* True if the LIVE file on `env` is newer than the table, or an intact manifest record adds the
 * table. */
bool recorded_table_is_referenced(const struct recorded_store *recorded, struct env *env,
                                  uint64_t table_id);

/* True if this byte range of the file is the same on `env` as on the recorded store's undamaged
 * disk. */
bool recorded_range_is_intact(const struct recorded_store *recorded, struct env *env,
                              struct recorded_file file, uint64_t offset, uint64_t end_offset);

#endif
