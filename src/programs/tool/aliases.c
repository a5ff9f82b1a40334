/*
 * Aliases of varve-tool. When started through a link called lsm-stress, lsm-dump or lsm-wal-dump,
 * it imitates another small store's program of that name: it fills a directory, or dumps a table or
 * a WAL segment.
 */
#include <dirent.h>
#include <string.h>
#include <unistd.h>

#include <varve/db.h>

#include "format/filename.h"
#include "format/wal_reader.h"
#include "programs/common/print_line.h"
#include "programs/tool/tool.h"

#define DIRECTORY "stress_storage"
#define WRITES 100
#define FLUSH_EVERY 9 /* makes eleven tables, and leaves the last write in the log */

static enum varve_status write_all(struct varve_db *db)
{
    enum varve_status status = VARVE_OK;
    for (int i = 0; status == VARVE_OK && i < WRITES; i++) {
        char key[32], value[32];
        snprintf(key, sizeof key, "key-%03d", i);
        snprintf(value, sizeof value, "value-data-block-%03d", i);
        status = varve_put(db, varve_slice_str(key), varve_slice_str(value), VARVE_SYNC_ON, NULL);
        if (status == VARVE_OK && (i + 1) % FLUSH_EVERY == 0)
            status = varve_flush(db, true);
    }
    return status;
}

/* Exits without closing the store, because that would flush the last write to a table. */
static int run_stress(int count, char **arguments)
{
    struct varve_options options;
    struct varve_error error = {0};
    struct varve_db *db = NULL;
    (void)count, (void)arguments;
    varve_options_init(&options);
    options.level0_trigger = 2 * WRITES / FLUSH_EVERY; /* prevents compactions */
    enum varve_status status = varve_open(DIRECTORY, &options, &db, &error);
    if (status != VARVE_OK)
        return tool_fail("cannot open the store", status, &error);
    status = write_all(db);
    if (status != VARVE_OK)
        return tool_fail("a write failed", status, &error);
    printf("%d writes to ./" DIRECTORY "\n", WRITES);
    fflush(stdout);
    _exit(TOOL_OK);
}

/*
 * Resolves the name active.wal to the newest WAL segment that contains a frame. This skips
 * preallocated segments, which are empty.
 */
static void find_active(const char *path, char ret_path[FILENAME_BYTES_MAX])
{
    char parent[FILENAME_BYTES_MAX], candidate[FILENAME_BYTES_MAX];
    uint64_t newest = 0, id = 0;
    enum file_kind kind = FILE_CURRENT;
    snprintf(ret_path, FILENAME_BYTES_MAX, "%s", path);
    filename_parent(parent, path);
    DIR *dir = opendir(parent);
    for (struct dirent *file; dir != NULL && (file = readdir(dir)) != NULL;) {
        bool has_frame = false;
        if (filename_parse(file->d_name, &kind, &id) && kind == FILE_WAL && id > newest &&
            filename_path(candidate, parent, FILE_WAL, id) == VARVE_OK &&
            wal_segment_has_frame(env_posix(), candidate, id, false, &has_frame) == VARVE_OK &&
            has_frame) {
            newest = id;
            snprintf(ret_path, FILENAME_BYTES_MAX, "%s", candidate);
        }
    }
    if (dir != NULL)
        closedir(dir);
}

static int run_dump(char *kind, int count, char **arguments)
{
    static char active[] = "/active.wal";
    char path[FILENAME_BYTES_MAX], name[] = "dump";
    size_t size = count == 2 ? strlen(arguments[1]) : 0;
    if (count != 2 || size >= sizeof path) {
        print_line(stderr, "usage: %s FILE", arguments[0]);
        return TOOL_USAGE;
    }
    snprintf(path, sizeof path, "%s", arguments[1]);
    if (size >= sizeof active - 1 && strcmp(path + size - (sizeof active - 1), active) == 0 &&
        access(path, F_OK) != 0)
        find_active(arguments[1], path);
    char *own[] = {name, kind, path, NULL};
    return tool_run(&tool_dump, 3, own);
}

static int run_dump_table(int count, char **arguments)
{
    static char kind[] = "sst";
    return run_dump(kind, count, arguments);
}

static int run_dump_log(int count, char **arguments)
{
    static char kind[] = "wal";
    return run_dump(kind, count, arguments);
}

tool_run_fn *tool_name_find(const char *path)
{
    static const struct {
        const char *name;
        tool_run_fn *run;
    } names[] = {
        {"lsm-stress", run_stress},
        {"lsm-dump", run_dump_table},
        {"lsm-wal-dump", run_dump_log},
    };
    const char *slash = strrchr(path, '/');
    for (size_t i = 0; i < ARRAY_COUNT(names); i++)
        if (strcmp(slash != NULL ? slash + 1 : path, names[i].name) == 0)
            return names[i].run;
    return NULL;
}
