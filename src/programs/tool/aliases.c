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
static int run_stress(const char *operand)
{
    struct varve_options options;
    struct varve_error error = {0};
    struct varve_db *db = NULL;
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

static int run_dump(char *kind, const char *file)
{
    char path[FILENAME_BYTES_MAX];
    const bool is_active = strcmp(basename(file), "active.wal") == 0 &&
                           strlen(file) < sizeof path && access(file, F_OK) != 0;
    if (is_active)
        find_active(file, path);
    char *own[] = {"dump", kind, is_active ? path : (char *)(uintptr_t)file, NULL};
    return tool_run(&tool_dump, 3, own);
}

static int run_dump_table(const char *file)
{
    return run_dump("sst", file);
}

static int run_dump_log(const char *file)
{
    return run_dump("wal", file);
}

bool tool_run_alias(int count, char **arguments, int *ret_result)
{
    static const struct {
        const char *name, *operand, *summary;
        int (*run)(const char *operand);
    } aliases[] = {
        {"lsm-stress", "", "Writes 100 keys to ./" DIRECTORY ": eleven tables, and one in the log.",
         run_stress},
        {"lsm-dump", " FILE.sst", "Prints the entries of a table.", run_dump_table},
        {"lsm-wal-dump", " FILE.wal",
         "Prints the entries of a log segment. DIRECTORY/active.wal names the newest.",
         run_dump_log},
    };
    const char *name = count > 0 ? basename(arguments[0]) : "";
    for (size_t i = 0; i < ARRAY_COUNT(aliases); i++) {
        if (strcmp(name, aliases[i].name) != 0)
            continue;
        const bool helps = flags_ask_for_help(count, arguments);
        if (!helps && count == (aliases[i].operand[0] != '\0' ? 2 : 1)) {
            *ret_result = aliases[i].run(arguments[1]);
            return true;
        }
        fprintf(helps ? stdout : stderr, "usage: %s%s\n%s\n", name, aliases[i].operand,
                aliases[i].summary);
        *ret_result = helps ? TOOL_OK : TOOL_USAGE;
        return true;
    }
    return false;
}
