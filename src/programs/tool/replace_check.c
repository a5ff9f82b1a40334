/*
 * A damaged store may have lost any file. So a folder counts as a store if it has even one file
 * with a name that stores use.
 */
#include "programs/tool/replace_check.h"

#include <stdio.h>
#include <string.h>

#include "base/minmax.h"
#include "engine/backup/staged_dir.h"
#include "engine/core/store_dir.h"
#include "engine/recovery/verify.h"
#include "programs/common/print_line.h"

#define ADVICE "; specify the server's data_dir"

struct survey {
    struct env *env;
    const char *path;
    bool has_store_file, has_other_file;
    char other_folder[FILENAME_BYTES_MAX]; /* the name of one that no store has; or empty */
};

/* The callback of env_list: notes what kind of entry `name` is. */
static enum varve_status survey_entry(void *context, const char *name)
{
    static const char *const known[] = {"checkpoints", "lost+found", STAGED_DIR_WORK};
    struct survey *survey = context;
    for (size_t i = 0; i < ARRAY_COUNT(known); i++)
        if (strcmp(name, known[i]) == 0)
            return VARVE_OK;

    enum file_kind kind = FILE_CURRENT;
    uint64_t id = 0;
    if (filename_parse(name, &kind, &id)) {
        survey->has_store_file |= kind != FILE_LOCK && kind != FILE_LOST_DIR; /* common names */
        return VARVE_OK;
    }

    char path[2 * FILENAME_BYTES_MAX];
    struct env_file_info info = {0};
    snprintf(path, sizeof path, "%s/%s", survey->path, name);
    survey->has_other_file = true;
    if (env_info(survey->env, path, &info) == VARVE_OK && info.is_directory)
        snprintf(survey->other_folder, sizeof survey->other_folder, "%s", name);
    return VARVE_OK;
}

enum varve_status replace_check_folder(struct env *env, const char *path,
                                       struct varve_error *ret_error)
{
    struct survey survey = {.env = env, .path = path};
    const enum varve_status status = env_list(env, path, survey_entry, &survey);
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, path, "%s", status_reason(status));
    if (survey.has_other_file && !survey.has_store_file)
        return error_set_path(ret_error, VARVE_INVALID, path, "this is not a store" ADVICE);
    if (survey.other_folder[0] != '\0')
        return error_set_path(ret_error, VARVE_INVALID, path,
                              "subdirectory %.200s is not part of a store; move it out first",
                              survey.other_folder);
    if (store_dir_is_foreign(env, path))
        return error_set_path(ret_error, VARVE_INVALID, path,
                              "this is a backup, or the database of another program" ADVICE);
    return VARVE_OK;
}

uint64_t replace_choose_above(struct env *env, const char *path, uint64_t above)
{
    uint64_t revision = 0;
    struct varve_error error = {0};
    enum varve_status status = store_read_revision(env, path, &revision, &error);
    if (status == VARVE_OK && revision > REPLACE_ABOVE_MAX)
        status = error_set(&error, VARVE_TOO_LARGE, "it is too high");

    /* VARVE_NOT_FOUND: the folder is empty, so it has given out no revision. */
    if (status != VARVE_OK && status != VARVE_NOT_FOUND)
        print_line(stderr,
                   "varve-tool: warning: the revision of %s cannot be read (%s), so new revisions "
                   "may be lower than its last ones. If they are fencing tokens, restore with "
                   "--above set to the highest revision that a client has seen",
                   path, error.text[0] != '\0' ? error.text : varve_status_text(status));
    return status == VARVE_OK ? max_u64(revision, above) : above;
}
