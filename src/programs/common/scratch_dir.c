/*
 * The directory is a staged one that is never committed. So it is locked while it is in use, and
 * after a kill or a power outage the next command recognizes it as a leftover.
 */
#include "programs/common/scratch_dir.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/minmax.h"
#include "os/system_info.h"

#define PRIVATE_MODE 0700

static enum varve_status read_space(struct env *env, const char *path, uint64_t *ret_free_bytes,
                                    uint64_t *ret_total_bytes)
{
    RETURN_UNLESS_OK(env_space(env_posix(), path, ret_free_bytes, ret_total_bytes));
    *ret_free_bytes = left_of(*ret_free_bytes, ((const struct scratch_env *)env)->hidden_bytes);
    return VARVE_OK;
}

static uint64_t read_wall_ms(struct env *env)
{
    /* With the lower bound, a fresh backup could seem to be from the future. The store would take
     * that for a clock that was set back, and shift all expiries. */
    return server_clock_latest_ms(&((const struct scratch_env *)env)->clock);
}

void scratch_env_init(struct scratch_env *scratch, const char *dir)
{
    *scratch = (struct scratch_env){.env = {&scratch->ops}, .ops = *env_posix()->ops};
    scratch->ops.wall_ms = read_wall_ms;
    scratch->ops.space = read_space;
    scratch->ops.hold_dir = NULL; /* a held directory would have the real operations */

    uint64_t free_bytes = 0, total_bytes = 0;
    if (env_space(env_posix(), dir, &free_bytes, &total_bytes) == VARVE_OK)
        scratch->hidden_bytes = min_u64(total_bytes / 10, free_bytes / 2);
}

/* Makes the staged directory private, and creates the store's directory in it. */
static enum varve_status create_store_dir(struct scratch *scratch, struct varve_error *ret_error)
{
    const char *parent = scratch->dir.partial;
    if (snprintf(scratch->path, sizeof scratch->path, "%s/" STAGED_DIR_WORK, parent) >=
        (int)sizeof scratch->path)
        return error_set_path(ret_error, VARVE_TOO_LARGE, parent, "the name is too long");
    if (chmod(parent, PRIVATE_MODE) != 0 || mkdir(scratch->path, PRIVATE_MODE) != 0)
        return error_set_path(ret_error, VARVE_IO, scratch->path, "cannot be created: %s",
                              strerror(errno));
    return VARVE_OK;
}

const char *scratch_folder(void)
{
    /* The default place is /var/tmp, because /tmp is often in memory. */
    const char *folder = getenv("TMPDIR");
    return folder != NULL && folder[0] != '\0' ? folder : "/var/tmp";
}

enum varve_status scratch_check_outside(const char *backup, struct varve_error *ret_error)
{
    if (system_is_inside(scratch_folder(), backup))
        return error_set(ret_error, VARVE_INVALID,
                         "temporary directory %s is inside backup %s; set TMPDIR to a directory "
                         "outside the backup",
                         scratch_folder(), backup);
    return VARVE_OK;
}

FILE *scratch_file_open(void)
{
    /* Not all file systems have O_TMPFILE, and tmpfile ignores TMPDIR. */
    char path[FILENAME_BYTES_MAX];
    snprintf(path, sizeof path, "%s/varve-XXXXXX", scratch_folder());
    const int fd = mkostemp(path, O_CLOEXEC);
    FILE *file = fd >= 0 && unlink(path) == 0 ? fdopen(fd, "w+") : NULL;
    if (file == NULL && fd >= 0)
        close(fd);
    return file;
}

enum varve_status scratch_create(struct scratch *scratch, const char *purpose,
                                 struct varve_error *ret_error)
{
    const char *folder = scratch_folder();
    char name[FILENAME_BYTES_MAX];
    uint64_t random = 0;
    enum varve_status status = env_random(env_posix(), &random, sizeof random);
    if (status != VARVE_OK)
        return error_set(ret_error, status, "cannot get random numbers: %s", status_reason(status));
    snprintf(name, sizeof name, "%s/varve-%s-%016" PRIx64, folder, purpose, random);

    /* Remove what killed commands have left. The new directory stays "staged", which means locked
     * and marked as unfinished, so that a later command can remove it in the same way. */
    (void)staged_dir_sweep_beside(env_posix(), name);
    scratch_env_init(&scratch->disk, folder);
    status = staged_dir_begin(&scratch->dir, env_posix(), name, ret_error);
    if (status == VARVE_OK)
        status = create_store_dir(scratch, ret_error);
    if (status != VARVE_OK)
        staged_dir_end(&scratch->dir);
    return status;
}

enum varve_status scratch_remove(struct scratch *scratch, struct varve_error *ret_error)
{
    staged_dir_end(&scratch->dir);
    if (access(scratch->path, F_OK) == 0)
        return error_set_path(ret_error, VARVE_IO, scratch->path,
                              "this temporary store cannot be removed; please delete it");
    return VARVE_OK;
}

void stop_signals_handle(void (*handler)(int number))
{
    static const int signals[] = {SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGPIPE};
    for (size_t i = 0; i < ARRAY_COUNT(signals); i++) {
        struct sigaction old = {0};
        if (sigaction(signals[i], NULL, &old) == 0 && old.sa_handler != SIG_IGN)
            sigaction(signals[i], &(struct sigaction){.sa_handler = handler}, NULL);
    }
}
