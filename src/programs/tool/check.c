/*
 * varve-tool check: verifies a store like varve-tool verify. With --deep it also opens a copy of
 * the store, which shares the table files through hard links, and reads every key in three ways: in
 * order, in reverse order, and with a get. The results must agree. The store itself is not changed.
 */
#include <getopt.h>
#include <string.h>

#include <varve/db.h>
#include <varve/iterator.h>

#include "base/buf.h"
#include "base/hash.h"
#include "engine/core/file_copy.h"
#include "format/filename.h"
#include "os/env.h"
#include "programs/common/print_line.h"
#include "programs/tool/tool.h"

#define LEVEL0_TRIGGER 64u /* prevents compactions during the check */
#define SCRATCH_ENDING ".check"

struct copy {
    const char *from, *to;
};

/* Adds one file to the copy. A table is immutable, so it is hard-linked if that is possible. WAL
 * segments, manifests and CURRENT are copied, because opening the copy may change them. Other files
 * are skipped. */
static enum varve_status copy_file(void *context, const char *name)
{
    const struct copy *copy = context;
    struct env *env = env_posix();
    enum file_kind kind = FILE_LOCK;
    uint64_t id = 0;
    char from[FILENAME_BYTES_MAX], to[FILENAME_BYTES_MAX];
    struct env_file_info info = {0};
    uint32_t crc = 0;
    if (!filename_parse(name, &kind, &id) ||
        (kind != FILE_TABLE && kind != FILE_WAL && kind != FILE_MANIFEST && kind != FILE_CURRENT))
        return VARVE_OK;
    enum varve_status status = filename_path(from, copy->from, kind, id);
    if (status == VARVE_OK)
        status = filename_path(to, copy->to, kind, id);
    if (status == VARVE_OK && kind == FILE_TABLE && env_link(env, from, to) == VARVE_OK)
        return VARVE_OK;
    if (status == VARVE_OK)
        status = env_info(env, from, &info);
    return status == VARVE_OK ? file_copy(env, from, to, info.size_bytes, NULL, &crc) : status;
}

struct pass {
    uint64_t keys, sum; /* `sum` is a checksum that is independent of the key order */
    uint64_t problems;
};

static void complain(struct pass *pass, struct varve_slice key, const char *what)
{
    if (pass->problems++ < 10)
        print_line(stdout, "damaged: key \"%.*s\": %s", (int)key.size, (const char *)key.data,
                   what);
}

/* Compares a get with the iterator's current entry. */
static void check_get(struct varve_db *db, const struct varve_snapshot *snapshot,
                      const struct varve_iterator *it, struct pass *pass)
{
    struct varve_slice key = varve_iterator_key(it);
    struct varve_value value = {0};
    enum varve_status status = varve_get(db, key, snapshot, &value);
    if (status != VARVE_OK)
        complain(pass, key, varve_status_text(status));
    else if (value.revision != varve_iterator_revision(it) ||
             varve_slice_compare(value.data, varve_iterator_value(it)) != 0)
        complain(pass, key, "a scan and a get return different values");
    varve_value_release(&value);
}

static enum varve_status run_pass(struct varve_db *db, const struct varve_snapshot *snapshot,
                                  bool backwards, struct pass *pass)
{
    const struct varve_iterator_options options = {.snapshot = snapshot};
    struct varve_iterator *it = NULL;
    struct buf last = {0};
    enum varve_status status = varve_iterator_new(db, &options, &it);
    if (status != VARVE_OK)
        return status;
    status = backwards ? varve_iterator_seek_last(it) : varve_iterator_seek_first(it);
    while (status == VARVE_OK) {
        struct varve_slice key = varve_iterator_key(it);
        int order = varve_slice_compare(buf_slice(&last), key);
        if (pass->keys > 0 && (backwards ? order <= 0 : order >= 0))
            complain(pass, key, "is out of order");
        pass->keys++;
        pass->sum += hash_mix(hash_slice(key) + varve_iterator_revision(it));
        if (!backwards)
            check_get(db, snapshot, it, pass);
        status = buf_assign(&last, key);
        if (status == VARVE_OK)
            status = backwards ? varve_iterator_prev(it) : varve_iterator_next(it);
    }
    varve_iterator_free(it);
    buf_deinit(&last);
    return status == VARVE_END ? VARVE_OK : status;
}

/* All reads use one snapshot, so that no key expires between them. */
static enum varve_status run_passes(struct varve_db *db, struct pass *forwards, struct pass *back)
{
    const struct varve_snapshot *snapshot = NULL;
    enum varve_status status = varve_snapshot_acquire(db, &snapshot);
    if (status != VARVE_OK)
        return status;
    status = run_pass(db, snapshot, false, forwards);
    if (status == VARVE_OK)
        status = run_pass(db, snapshot, true, back);
    varve_snapshot_release(db, snapshot);
    return status;
}

static int check_copy(const char *path, const char *scratch)
{
    struct varve_options options;
    struct varve_error error = {0};
    struct varve_db *db = NULL;
    struct pass forwards = {0}, back = {0};
    varve_options_init(&options);
    options.create_if_missing = false;
    options.level0_trigger = LEVEL0_TRIGGER;
    options.level0_stop = 2 * LEVEL0_TRIGGER;
    enum varve_status status = varve_open(scratch, &options, &db, &error);
    if (status != VARVE_OK)
        return tool_fail("the copy cannot be opened", status, &error);
    status = run_passes(db, &forwards, &back);
    enum varve_status closed = varve_close(db);
    if (status != VARVE_OK || closed != VARVE_OK) {
        error = (struct varve_error){.offset = UINT64_MAX};
        return tool_fail("reading every key failed", status != VARVE_OK ? status : closed, &error);
    }
    bool agree = forwards.keys == back.keys && forwards.sum == back.sum;
    if (!agree)
        print_line(stdout,
                   "damaged: forward and reverse scans differ: %" PRIu64 " keys forwards, %" PRIu64
                   " backwards",
                   forwards.keys, back.keys);
    bool sound = agree && forwards.problems + back.problems == 0;
    print_line(stdout, "%s: %s: %" PRIu64 " keys read forwards, backwards and with gets", path,
               sound ? "sound" : "DAMAGED", forwards.keys);
    return sound ? TOOL_OK : TOOL_DAMAGED;
}

/* Copies the store while holding its lock. */
static enum varve_status copy_store(const struct copy *copy)
{
    struct env *env = env_posix();
    struct env_lock *lock = NULL;
    enum varve_status status = env_lock_file(env, copy->from, &lock);
    if (status == VARVE_OK)
        status = env_list(env, copy->from, copy_file, (void *)(uintptr_t)copy);
    if (lock != NULL)
        env_unlock_file(env, lock);
    return status;
}

static int check_deep(char *path)
{
    char scratch[FILENAME_BYTES_MAX];
    struct varve_error error = {.offset = UINT64_MAX};
    size_t size = strlen(path);
    while (size > 1 && path[size - 1] == '/')
        size--;
    snprintf(scratch, sizeof scratch, "%.*s" SCRATCH_ENDING, (int)size, path);
    enum varve_status status = env_make_dir(env_posix(), scratch);
    if (status != VARVE_OK) {
        snprintf(error.path, sizeof error.path, "%.*s", (int)sizeof error.path - 1, scratch);
        return tool_fail("cannot make a copy beside the store", status, &error);
    }
    const struct copy copy = {.from = path, .to = scratch};
    status = copy_store(&copy);
    int result = status == VARVE_OK ? check_copy(path, scratch)
                                    : tool_fail("cannot copy the store", status, &error);
    status = varve_destroy(scratch, &error);
    return status == VARVE_OK || result != TOOL_OK
               ? result
               : tool_fail("the copy cannot be removed", status, &error);
}

static int run(int count, char **arguments)
{
    static const struct option options[] = {{"deep", no_argument, NULL, 'd'}, {0}};
    bool deep = false;
    int found = 0;
    while ((found = getopt_long(count, arguments, "", options, NULL)) == 'd')
        deep = true;
    if (found != -1 || optind + 1 != count) {
        fprintf(stderr, "usage: varve-tool check %s\n", tool_check.arguments);
        return TOOL_USAGE;
    }
    char **operands = arguments + optind;
    int result = tool_verify.run(operands, false);
    return result == TOOL_OK && deep ? check_deep(operands[0]) : result;
}

const struct tool_command tool_check = {
    .name = "check",
    .arguments = "[--deep] STORE",
    .summary = "verify; with --deep, also read every key of a copy in several ways",
    .run_all = run,
};
