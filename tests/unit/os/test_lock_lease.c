/* The lease in a lock file. Contenders here take no kernel lock, as if each had its own kernel. */
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <sys/resource.h>
#include <unistd.h>

#include "must.h"
#include "os/clock.h"
#include "os/lock_lease.h"
#include "suite.h"
#include "tmpdir.h"

#define CONTENDERS 8
#define ROUNDS 3

static struct tmpdir dir;

struct contender {
    int dir_fd, fd;
    struct lock_lease *lease; /* NULL if it was refused */
    pthread_barrier_t *start;
};

static void contender_open(struct contender *contender)
{
    contender->dir_fd = open(dir.path, O_RDONLY | O_DIRECTORY);
    contender->fd = openat(contender->dir_fd, "LOCK", O_RDWR | O_CREAT, 0600);
    must(contender->fd >= 0);
}

static void contender_close(struct contender *contender)
{
    if (contender->lease != NULL)
        lock_lease_end(contender->lease);
    close(contender->fd);
    close(contender->dir_fd);
}

static void *contend(void *context)
{
    struct contender *contender = context;
    pthread_barrier_wait(contender->start);
    const enum varve_status status =
        lock_lease_begin(contender->dir_fd, "LOCK", contender->fd, &contender->lease);
    must(status == VARVE_OK || status == VARVE_LOCKED);
    return NULL;
}

/* The first round finds an empty file, and the others a released one. */
TEST(simultaneous_contenders_never_share_the_lock)
{
    tmpdir_make(&dir);
    for (int round = 0; round < ROUNDS; round++) {
        struct contender contenders[CONTENDERS] = {0};
        pthread_t threads[CONTENDERS];
        pthread_barrier_t start;
        must(pthread_barrier_init(&start, NULL, CONTENDERS) == 0);

        for (int i = 0; i < CONTENDERS; i++) {
            contenders[i].start = &start;
            contender_open(&contenders[i]);
            must(pthread_create(&threads[i], NULL, contend, &contenders[i]) == 0);
        }
        for (int i = 0; i < CONTENDERS; i++)
            must(pthread_join(threads[i], NULL) == 0);

        int admitted = 0, holding = 0;
        for (int i = 0; i < CONTENDERS; i++) {
            struct lock_lease *lease = contenders[i].lease;
            admitted += lease != NULL;
            holding += lease != NULL && lock_lease_check(lease) == VARVE_OK;
        }
        ck_assert_int_ge(admitted, 1);
        ck_assert_int_le(holding, 1);
        for (int i = 0; i < CONTENDERS; i++)
            contender_close(&contenders[i]);
        pthread_barrier_destroy(&start);
    }
    tmpdir_remove(&dir);
}

/* A file size limit of 0 stands in for a full disk. */
TEST(lock_is_granted_on_full_disk_and_signed_later)
{
    struct contender holder = {0};
    struct rlimit limit;
    tmpdir_make(&dir);
    contender_open(&holder);
    must(getrlimit(RLIMIT_FSIZE, &limit) == 0 && signal(SIGXFSZ, SIG_IGN) != SIG_ERR);

    must(setrlimit(RLIMIT_FSIZE, &(struct rlimit){0, limit.rlim_max}) == 0);
    const enum varve_status status =
        lock_lease_begin(holder.dir_fd, "LOCK", holder.fd, &holder.lease);
    const off_t size_while_full = lseek(holder.fd, 0, SEEK_END);
    must(setrlimit(RLIMIT_FSIZE, &limit) == 0);

    ck_ok(status);
    ck_assert_int_eq(size_while_full, 0);
    ck_ok(lock_lease_renew(holder.lease));
    ck_assert_int_gt(lseek(holder.fd, 0, SEEK_END), 0);
    contender_close(&holder);
    tmpdir_remove(&dir);
}

/* Writes what a successor leaves in the lock file: its token in each of the three words. */
static void take_over(void)
{
    const uint64_t record[] = {7, 7, 7};
    const int fd = open(tmpdir_path(&dir, "LOCK"), O_WRONLY);
    must(fd >= 0 && pwrite(fd, record, sizeof record, 0) == sizeof record);
    close(fd);
}

static void note_loss(void *context)
{
    atomic_store((atomic_bool *)context, true);
}

TEST(lost_lock_stops_every_change_in_its_directory)
{
    struct env *env = NULL;
    struct env_lock *lock = NULL;
    struct env_file *file = NULL, *other = NULL;
    atomic_bool is_lost = false;
    char path[sizeof dir.path + 8];
    tmpdir_make(&dir);
    snprintf(path, sizeof path, "%s/file", dir.path);
    must_ok(env_hold_dir(env_posix(), dir.path, 0, &env));
    must_ok(env_lock_file(env, tmpdir_path(&dir, "LOCK"), &lock));
    env_watch_lock(env, lock, note_loss, &is_lost);
    must_ok(env_open(env, path, ENV_OPEN_WRITE | ENV_OPEN_CREATE, &file));
    must_ok(env_file_write(file, 0, varve_slice_str("old")));
    must_ok(env_make_dir(env, tmpdir_path(&dir, "folder")));

    take_over();
    while (!atomic_load(&is_lost))
        sleep_us(10000);

    ck_status(env_file_write(file, 0, varve_slice_str("new")), VARVE_LOCKED);
    ck_status(env_file_store(file, 0, varve_slice_str("new")), VARVE_LOCKED);
    ck_status(env_file_sync(file), VARVE_LOCKED);
    ck_status(env_file_truncate(file, 0), VARVE_LOCKED);
    ck_status(env_open(env, path, ENV_OPEN_WRITE | ENV_OPEN_TRUNCATE, &other), VARVE_LOCKED);
    ck_status(env_rename(env, path, tmpdir_path(&dir, "renamed")), VARVE_LOCKED);
    ck_status(env_link(env, path, tmpdir_path(&dir, "linked")), VARVE_LOCKED);
    ck_status(env_remove(env, path), VARVE_LOCKED);
    ck_status(env_make_dir(env, tmpdir_path(&dir, "made")), VARVE_LOCKED);
    ck_status(env_remove_dir(env, tmpdir_path(&dir, "folder")), VARVE_LOCKED);

    char content[4] = "";
    size_t size = 0;
    ck_ok(env_file_read(file, 0, content, sizeof content - 1, &size));
    ck_assert_str_eq(content, "old");
    env_unlock_file(env, lock);
    env_release_dir(env);
    ck_ok(env_file_close(file)); /* a file may outlive its lock and its environment */
    tmpdir_remove(&dir);
}
