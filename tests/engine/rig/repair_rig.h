/*
 * tests/engine/rig/repair_rig.h: builds random stores in memory ("scenes") and damages them at
 * random. A scene records every write, and the bytes on disk that each entry depends on. Failures
 * abort the program.
 */
#ifndef TESTS_ENGINE_RIG_REPAIR_RIG_H
#define TESTS_ENGINE_RIG_REPAIR_RIG_H

#include "crash_env.h"
#include "engine/manifest/check.h"
#include "format/sstable.h"
#include "store_rig.h"

#define SCENE_KEYS 300u
#define SCENE_WRITES 1200u
#define SCENE_VALUE_BYTES 40000u

struct scene_file {
    enum file_kind kind;
    uint64_t id;
};

struct scene_entry {
    unsigned key;
    uint64_t revision;
    bool deletes; /* a delete, or a put that has expired */
    struct scene_file file;
    uint64_t offset, end_offset;     /* byte range of the entry's table block or WAL frame */
    struct block_handle value_block; /* zeroed if it has none */
};

/* A store that was closed or killed, with obsolete files, and perhaps with orphans. */
struct scene {
    struct crash_env *disk;
    struct store_files files;
    struct manifest_state state;
    struct scene_entry writes[SCENE_WRITES];  /* all writes in order; no files or offsets */
    struct scene_entry entries[SCENE_WRITES]; /* the entries that are in live files */
    size_t write_count, entry_count;
};
struct scene *scene_new(uint64_t seed);
void scene_free(struct scene *scene);

/* These functions return static memory, which is valid until the next call. */
struct varve_slice scene_key(unsigned key);
struct varve_slice scene_value(unsigned key, uint64_t revision);
const char *scene_path(struct scene_file file);

/* The future expiry time of the put with this revision, or 0 if the put never expires. */
struct varve_attributes scene_attributes(uint64_t revision); /* as they were given */

enum harm {
    HARM_FLIP,
    HARM_ZEROS,
    HARM_CUT,
    HARM_REMOVE,
    HARM_DOUBLE,    /* the file is copied to an unused name */
    HARM_OVERWRITE, /* another file is copied over it */
    HARM_COUNT
};
/* Damages a random file of this kind on `env`, a copy of the scene's disk. Returns that file. */
struct scene_file scene_harm(const struct scene *scene, struct env *env, enum file_kind kind,
                             enum harm harm, struct prng *prng);

/* True if the LIVE file on `env` is newer than the table, or an intact manifest record adds the
 * table. */
bool scene_is_traced(const struct scene *scene, struct env *env, uint64_t table_id);

/* True if this byte range of the file is the same on `env` as on the scene's undamaged disk. */
bool scene_is_whole(const struct scene *scene, struct env *env, struct scene_file file,
                    uint64_t offset, uint64_t end_offset);

#endif
