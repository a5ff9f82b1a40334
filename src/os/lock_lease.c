/*
 * The lock file holds three words, and each contender has a random token. To take or keep the lock,
 * a contender writes one word and then reads another that its rival writes, so at least one of the
 * two notices the other (Lamport's fast mutex). The words change in place, because gVisor caches
 * the names and sizes of files.
 */
#include "os/lock_lease.h"

#include <dirent.h>
#include <fcntl.h>
#include <limits.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/hash.h"
#include "os/clock.h"
#include "os/mutex.h"
#include "os/process/fork_safety.h"
#include "os/thread.h"

#define RENEW_EVERY_MS 500
#define LEASE_MS 1000
/* How long a contender waits for an answer. It must exceed LEASE_MS, and the rest is slack for a
 * holder on a busy machine. */
#define ANSWER_WAIT_MS 3000
#define OUTWAIT_MS 1100 /* LEASE_MS, even if the holder's clock is slower than ours */
#define ANSWER_POLL_US 20000
#define BOOT_ID_BYTES 36

struct lock_record {
    uint64_t owner; /* the token that took the lock last, or 0 if none has */
    uint64_t seal;  /* `owner` XOR the owner's scope, or just `owner` after a release */
    uint64_t asker; /* the latest contender's token, which the owner answers with its own */
};
#define WORD(field) offsetof(struct lock_record, field)

struct lock_lease {
    int dir_fd, fd;
    char name[NAME_MAX + 1];
    uint64_t token;
    uint64_t scope;                 /* equal for contenders that the kernel's lock keeps apart */
    _Atomic uint64_t expires_at_ms; /* of boottime_ms */
    atomic_uint references;
    pthread_t renewer;
    struct {
        struct mutex lock;
        struct cond ended;
        bool is_signed, is_lost, has_ended;
        env_lock_lost_fn on_lost;
        void *context;
    } mu GUARDED;
};

/* Opens the file by name. Network and FUSE file systems refresh their cache at an open, and flush
 * it at a close. Returns -1 if that fails. */
static int reopen(const struct lock_lease *lease, int flags)
{
    return openat(lease->dir_fd, lease->name, flags | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK);
}

static void close_if_open(int fd)
{
    if (fd >= 0)
        close_keeping_errno(fd);
}

/* Reads the record, in which words beyond the end of the file are 0. It prefers the file that has
 * the name now, which is a successor's if somebody removed ours. */
static enum varve_status record_read(const struct lock_lease *lease, struct lock_record *ret_record)
{
    *ret_record = (struct lock_record){0};
    const int named_fd = reopen(lease, O_RDONLY);
    const int fd = named_fd >= 0 ? named_fd : lease->fd;
    ssize_t size = -1;
    do
        size = pread(fd, ret_record, sizeof *ret_record, 0);
    while (size < 0 && errno == EINTR);
    close_if_open(named_fd);
    return size >= 0 ? VARVE_OK : status_of_errno(errno);
}

static enum varve_status word_write(const struct lock_lease *lease, size_t offset, uint64_t word)
{
    ssize_t size = -1;
    do
        size = pwrite(lease->fd, &word, sizeof word, (off_t)offset);
    while (size < 0 && errno == EINTR);
    if (size < 0)
        return status_of_errno(errno);
    close_if_open(reopen(lease, O_WRONLY));
    return VARVE_OK;
}

/* Writes our token to one word, and then reads the record. */
static enum varve_status token_write(const struct lock_lease *lease, size_t offset,
                                     struct lock_record *ret_record)
{
    RETURN_UNLESS_OK(word_write(lease, offset, lease->token));
    return record_read(lease, ret_record);
}

/* Returns whether the kernel denies the lock to a second descriptor. Some file systems grant every
 * request. */
static bool lock_is_enforced(const struct lock_lease *lease)
{
    struct flock whole = {.l_type = F_RDLCK, .l_whence = SEEK_SET};
    const int fd = reopen(lease, O_RDONLY);
    const bool is_enforced =
        fd >= 0 && fcntl(fd, F_OFD_SETLK, &whole) != 0 && (errno == EAGAIN || errno == EACCES);
    close_if_open(fd);
    return is_enforced;
}

/* Identifies the running kernel and the file system, within which the kernel's lock is reliable. If
 * that fails, returns a scope that no other contender has. */
static uint64_t scope_identify(const struct lock_lease *lease)
{
    char boot_id[BOOT_ID_BYTES];
    struct stat file;
    const int fd = open("/proc/sys/kernel/random/boot_id", O_RDONLY | O_CLOEXEC);
    const bool has_boot_id = fd >= 0 && read(fd, boot_id, sizeof boot_id) == sizeof boot_id;
    close_if_open(fd);
    if (!has_boot_id || fstat(lease->fd, &file) != 0 || !lock_is_enforced(lease))
        return hash_mix(lease->token);
    return hash_bytes(boot_id, sizeof boot_id) ^ hash_mix(file.st_dev);
}

/* An owner from our scope must be dead, because we have the kernel's lock. */
static bool owner_is_gone(const struct lock_lease *lease, const struct lock_record *record)
{
    const uint64_t scope = record->seal ^ record->owner;
    return record->owner == 0 || scope == 0 || scope == lease->scope;
}

/* Asks for the lock. Returns VARVE_OK if its owner is gone or doesn't answer. */
static enum varve_status ask(const struct lock_lease *lease, struct lock_record *ret_record)
{
    RETURN_UNLESS_OK(token_write(lease, WORD(asker), ret_record));

    const uint64_t deadline_ms = monotonic_ms() + ANSWER_WAIT_MS;
    while (ret_record->asker == lease->token) {
        if (owner_is_gone(lease, ret_record) || monotonic_ms() >= deadline_ms)
            return VARVE_OK;
        sleep_us(ANSWER_POLL_US);
        RETURN_UNLESS_OK(record_read(lease, ret_record));
    }
    return status_raise(VARVE_LOCKED);
}

/* Returns whether the directory holds no data beside the lock file, or false if unknown. */
static bool directory_is_new(const struct lock_lease *lease)
{
    const int fd = openat(lease->dir_fd, ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    DIR *dir = fd >= 0 ? fdopendir(fd) : NULL;
    if (dir == NULL) {
        close_if_open(fd);
        return false;
    }

    bool is_new = true;
    errno = 0;
    for (const struct dirent *entry; is_new && (entry = readdir(dir)) != NULL;)
        is_new = entry->d_name[0] == '.' || strcmp(entry->d_name, lease->name) == 0 ||
                 strcmp(entry->d_name, "lost+found") == 0;
    is_new = is_new && errno == 0;
    closedir(dir);
    return is_new;
}

static enum varve_status sign(const struct lock_lease *lease)
{
    struct lock_record record;
    RETURN_UNLESS_OK(ask(lease, &record));
    const bool was_blank = record.owner == 0;
    RETURN_UNLESS_OK(token_write(lease, WORD(owner), &record));
    if (record.asker != lease->token)
        return status_raise(VARVE_LOCKED);

    /* Somebody may have removed the file of a running holder. That holder gives up when it reads
     * our token, but until then it acknowledges writes, so its lease has to expire first. */
    const bool is_opening = atomic_load(&lease->expires_at_ms) == 0;
    if (was_blank && is_opening && !directory_is_new(lease))
        sleep_us(OUTWAIT_MS * 1000);
    return word_write(lease, WORD(seal), lease->token ^ lease->scope);
}

/* Answers a contender if there is one. Returns VARVE_LOCKED if it has already taken over. */
static enum varve_status answer(const struct lock_lease *lease)
{
    struct lock_record record;
    RETURN_UNLESS_OK(record_read(lease, &record));

    /* Without an owner, this is an empty file that somebody put in place of ours. */
    if (record.asker == lease->token || record.owner == 0)
        return VARVE_OK;
    if (record.owner == lease->token)
        RETURN_UNLESS_OK(token_write(lease, WORD(asker), &record));
    return record.owner == lease->token ? VARVE_OK : status_raise(VARVE_LOCKED);
}

static enum varve_status renew_locked(struct lock_lease *lease) REQUIRES(lease->mu.lock)
{
    if (lease->mu.is_lost)
        return status_raise(VARVE_LOCKED);
    if (lease->mu.has_ended)
        return VARVE_OK;

    /* The lease counts from before the read, because this thread may be frozen after it. */
    const uint64_t began_ms = boottime_ms();
    const enum varve_status status = lease->mu.is_signed ? answer(lease) : sign(lease);
    lease->mu.is_signed |= status == VARVE_OK;
    lease->mu.is_lost = status == VARVE_LOCKED;

    /* A store must open on a full disk, so that keys can be deleted. It relies on the kernel's lock
     * until a later renewal can sign the file. */
    const bool is_held = status == VARVE_OK || (status == VARVE_NO_SPACE && !lease->mu.is_signed);
    atomic_store(&lease->expires_at_ms, is_held ? began_ms + LEASE_MS : 0);
    return is_held ? VARVE_OK : status;
}

enum varve_status lock_lease_renew(struct lock_lease *lease)
{
    if (lease == NULL)
        return VARVE_OK;
    mutex_lock(&lease->mu.lock);
    const enum varve_status status = renew_locked(lease);
    mutex_unlock(&lease->mu.lock);
    return status;
}

enum varve_status lock_lease_check(struct lock_lease *lease)
{
    if (lease == NULL || boottime_ms() < atomic_load(&lease->expires_at_ms))
        return VARVE_OK;
    return lock_lease_renew(lease);
}

/* The renewer's thread. It ignores other failures than a lost lock, because they leave the lease
 * expired, so the next lock_lease_check reports them. */
static void *keep_renewing(void *context)
{
    struct lock_lease *lease = context;
    pthread_setname_np(pthread_self(), "varve-lock");
    mutex_lock(&lease->mu.lock);
    while (!lease->mu.has_ended) {
        (void)cond_wait_for(&lease->mu.ended, &lease->mu.lock, RENEW_EVERY_MS);
        const env_lock_lost_fn on_lost = lease->mu.on_lost;
        if (renew_locked(lease) == VARVE_LOCKED && on_lost != NULL) {
            void *on_lost_context = lease->mu.context;
            mutex_unlock(&lease->mu.lock);
            on_lost(on_lost_context);
            return NULL;
        }
    }
    mutex_unlock(&lease->mu.lock);
    return NULL;
}

void lock_lease_watch(struct lock_lease *lease, env_lock_lost_fn on_lost, void *context)
{
    mutex_lock(&lease->mu.lock);
    lease->mu.on_lost = on_lost;
    lease->mu.context = context;
    mutex_unlock(&lease->mu.lock);
}

/* Marks the file as released, and tells the renewer to stop. */
static void release(struct lock_lease *lease)
{
    mutex_lock(&lease->mu.lock);
    if (lease->mu.is_signed && !lease->mu.is_lost) /* a failure only delays the next contender */
        (void)word_write(lease, WORD(seal), lease->token);
    lease->mu.has_ended = true;
    cond_signal(&lease->mu.ended);
    mutex_unlock(&lease->mu.lock);
}

/* Gives a new contender its file, token, and scope. */
static enum varve_status contender_init(struct lock_lease *lease, int dir_fd, const char *name,
                                        int fd)
{
    *lease = (struct lock_lease){.dir_fd = dir_fd, .fd = fd, .references = 1};
    snprintf(lease->name, sizeof lease->name, "%s", name);
    RETURN_UNLESS_OK(env_random(env_posix(), &lease->token, sizeof lease->token));
    lease->scope = scope_identify(lease);
    return VARVE_OK;
}

enum varve_status lock_lease_probe(int dir_fd, const char *name, int fd)
{
    struct lock_lease contender;
    struct lock_record record;
    RETURN_UNLESS_OK(contender_init(&contender, dir_fd, name, fd));
    RETURN_UNLESS_OK(record_read(&contender, &record));
    return owner_is_gone(&contender, &record) ? VARVE_OK : ask(&contender, &record);
}

enum varve_status lock_lease_begin(int dir_fd, const char *name, int fd,
                                   struct lock_lease **ret_lease)
{
    struct lock_lease *lease = malloc(sizeof *lease);
    if (lease == NULL)
        return status_raise(VARVE_NO_MEMORY);
    enum varve_status status = contender_init(lease, dir_fd, name, fd);
    mutex_init(&lease->mu.lock);
    cond_init(&lease->mu.ended);

    if (status == VARVE_OK)
        status = lock_lease_renew(lease);
    if (status == VARVE_OK)
        status = thread_start(&lease->renewer, keep_renewing, lease);
    if (status != VARVE_OK) {
        release(lease);
        lock_lease_unref(lease);
        return status;
    }
    *ret_lease = lease;
    return VARVE_OK;
}

void lock_lease_end(struct lock_lease *lease)
{
    release(lease);
    pthread_join(lease->renewer, NULL);
    lock_lease_unref(lease);
}

struct lock_lease *lock_lease_ref(struct lock_lease *lease)
{
    if (lease != NULL)
        atomic_fetch_add(&lease->references, 1);
    return lease;
}

void lock_lease_unref(struct lock_lease *lease)
{
    if (lease == NULL || atomic_fetch_sub(&lease->references, 1) > 1)
        return;
    cond_deinit(&lease->mu.ended);
    mutex_deinit(&lease->mu.lock);
    free(lease);
}
