/*
 * The active WAL segment serves as a canary: whatever removed it has probably removed the other
 * segments too. A segment may be retired during the check, so a missing file only counts if the
 * same segment is still active afterwards.
 */
#include "engine/jobs/dir_watch.h"

#include <assert.h>
#include <errno.h>

#include "engine/core/core.h"
#include "engine/manifest/manifest.h"
#include "engine/manifest/store_check.h"
#include "engine/table/table_cache.h"
#include "format/manifest_log.h"

#define CHECK_INTERVAL_US ((uint64_t)1000000)
#define CHECK_TABLES 100u /* tables per check */

static bool is_lost(enum varve_status status)
{
    return status == VARVE_NOT_FOUND || status == VARVE_CORRUPT || status == VARVE_UNSUPPORTED;
}

/* True if CURRENT names this manifest and the file has the expected size, so that the next open
 * would find it complete. Also true if the check is inconclusive. */
static bool manifest_is_in_place_locked(const struct core *core, const struct manifest *manifest)
    REQUIRES(manifest->mu.lock)
{
    const struct manifest_writer *writer = &manifest->mu.writer;
    const struct store_files files = {
        .env = core->env, .dir = core->dir, .scan = {.has_current = true}};
    char path[FILENAME_BYTES_MAX];
    struct env_file_info info = {0};
    uint64_t id = 0;
    if (manifest->mu.broken) /* the next edit begins a new file */
        return true;
    enum varve_status status = store_check_current(&files, &id, NULL);
    if (status == VARVE_OK)
        status = filename_path(path, core->dir, FILE_MANIFEST, writer->manifest_id);
    if (status == VARVE_OK)
        status = env_info(core->env, path, &info);
    if (status != VARVE_OK)
        return !is_lost(status);
    return id == writer->manifest_id && info.size_bytes == writer->offset;
}

static bool table_is_missing(const struct core *core, const struct table *table)
{
    char path[FILENAME_BYTES_MAX];
    struct env_file_info info = {0};
    return !table_is_quarantined(table) &&
           filename_path(path, core->dir, FILE_TABLE, table->meta.file_id) == VARVE_OK &&
           env_info(core->env, path, &info) == VARVE_NOT_FOUND;
}

/* Checks that the next CHECK_TABLES table files exist, so that successive calls cycle through all.
 * Reports the first missing one as suspected damage; the next call then checks the same tables. */
static void tables_check_locked(struct dir_watch *watch) REQUIRES(watch->manifest->mu.lock)
{
    assert(mutex_is_held(&watch->manifest->mu.lock));
    const struct version *version = watch->manifest->mu.state.version;
    const size_t first = watch->next_table, end = first + CHECK_TABLES;
    size_t index = 0; /* among all tables; their count after the loop */
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < version->levels[l].run_count; r++) {
            const struct run *run = &version->levels[l].runs[r];
            for (size_t t = 0; t < run->table_count; t++, index++)
                if (index >= first && index < end &&
                    table_is_missing(watch->core, run->tables[t])) {
                    table_cache_suspect(watch->tables, run->tables[t], VARVE_CORRUPT);
                    return;
                }
        }
    watch->next_table = end < index ? end : 0;
}

/* Rewrites the manifest from memory if it was removed or replaced with an older copy. Otherwise a
 * restart would find an older state and lose acknowledged writes. If the manifest is in place,
 * checks some of the table files instead. */
static void manifest_check(struct dir_watch *watch)
{
    struct core *core = watch->core;
    struct manifest *manifest = watch->manifest;
    enum varve_status status = VARVE_OK;
    if (!mutex_try_lock(&manifest->mu.lock)) /* do not wait: the holder may be doing I/O */
        return;
    bool in_place = manifest_is_in_place_locked(core, manifest);
    if (in_place)
        tables_check_locked(watch);
    else
        status = manifest_rotate_locked(manifest);
    mutex_unlock(&manifest->mu.lock);
    if (in_place)
        return;
    log_write(&core->log, VARVE_LOG_ERROR,
              "%s: CURRENT or the manifest was removed or replaced while the store was open; %s%s. "
              "Verify the store now, and always stop it before you copy or remove its files",
              core->dir, status == VARVE_OK ? "both were rewritten" : "rewriting them failed: ",
              status == VARVE_OK ? "" : status_reason(status));
}

void dir_watch_check(struct dir_watch *watch)
{
    struct core *core = watch->core;
    char path[FILENAME_BYTES_MAX];
    struct env_file_info info = {0};
    const uint64_t now_us = env_mono_us(core->env);
    const uint64_t id = atomic_load(&core->gauges.active_segment);
    if (now_us - watch->checked_us < CHECK_INTERVAL_US || core_state(core) != VARVE_STATE_OK)
        return;
    watch->checked_us = now_us;

    /* A missing segment counts only if it is still the active one, and was not retired
     * meanwhile. */
    if (filename_path(path, core->dir, FILE_WAL, id) == VARVE_OK &&
        env_info(core->env, path, &info) == VARVE_NOT_FOUND &&
        id == atomic_load(&core->gauges.active_segment)) {
        core_read_only(core, status_raise_errno(VARVE_IO, ENOENT),
                       "the WAL was removed while in use");
        return;
    }
    manifest_check(watch);

    /* Log only the changes that the last check has not seen. */
    unsigned changes = store_dir_changes(&core->home), added = changes & ~watch->reported;
    watch->reported = changes;
    if ((added & STORE_DIR_MOVED) != 0)
        log_write(&core->log, VARVE_LOG_ERROR,
                  "%s is no longer this store's directory: it was moved while in use. The store "
                  "continues to work, but the next open will not find it here",
                  core->dir);
    if ((added & STORE_DIR_UNLOCKED) != 0)
        log_write(&core->log, VARVE_LOG_WARNING,
                  "%s/LOCK was removed while the store was open; never remove it by hand",
                  core->dir);
}
