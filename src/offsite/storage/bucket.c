/*
 * In a folder, an object is written under a random name in tmp/, synced and renamed. So two writers
 * do not disturb each other, and a kill leaves no half object.
 */
#include "offsite/storage/bucket.h"

#include <errno.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/hash.h"
#include "offsite/storage/objects.h"
#include "os/env.h"

#define S3_SCHEME "s3://"
#define PATH_BYTES (BUCKET_ADDRESS_BYTES + OBJECT_NAME_BYTES)
#define FOLDER_DEPTH_MAX 2u /* of HISTORY/changes/ */

static const char *path_of(const struct bucket *bucket, const char *name, char ret_path[PATH_BYTES])
{
    snprintf(ret_path, PATH_BYTES, "%s/%.*s", bucket->address, (int)OBJECT_NAME_BYTES - 1, name);
    return ret_path;
}

enum varve_status bucket_fail(const struct bucket *bucket, const char *name,
                              enum varve_status status, struct varve_error *ret_error,
                              const char *format, ...)
{
    char path[PATH_BYTES], text[sizeof ret_error->text];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    return error_set_path(ret_error, status,
                          name != NULL ? path_of(bucket, name, path) : bucket->address, "%s", text);
}

/* Returns `status`. If that is a failure, explains it: "cannot be `done`". */
static enum varve_status explain(const struct bucket *bucket, const char *name, const char *done,
                                 enum varve_status status, struct varve_error *ret_error)
{
    if (status == VARVE_OK)
        return VARVE_OK;
    return bucket_fail(bucket, name, status, ret_error, "cannot be %s: %s", done,
                       bucket->s3 != NULL ? s3_reason(bucket->s3)
                                          : status_reason(env_needed(status)));
}

/* Whether other programs would take the address for a remote place: a URL, b2:shop or host:dir. */
static bool looks_remote(const char *address)
{
    return address[strcspn(address, ":/")] == ':' || strstr(address, "://") != NULL;
}

bool bucket_is_at(const char *address)
{
    static const char *const signs[] = {OBJECT_MARK_NAME, OBJECT_FILE_PREFIX};

    /* The directory of a single backup may have a time with colons as its name. */
    bool is_bucket = looks_remote(address) && access(address, F_OK) != 0;
    for (size_t i = 0; !is_bucket && i < ARRAY_COUNT(signs); i++) {
        char path[PATH_BYTES];
        struct env_file_info info;
        snprintf(path, sizeof path, "%.*s/%s", (int)BUCKET_ADDRESS_BYTES, address, signs[i]);
        is_bucket = env_info(env_posix(), path, &info) == VARVE_OK;
    }
    return is_bucket;
}

enum varve_status bucket_open(struct bucket *bucket, const struct bucket_options *options,
                              struct varve_error *ret_error)
{
    const char *address = options->address;
    const bool is_s3 = strncmp(address, S3_SCHEME, strlen(S3_SCHEME)) == 0;
    size_t size = strlen(address);
    *bucket = (struct bucket){.retry = options->retry, .mark = OBJECT_MARK_NAME};
    if (size == 0 || size >= sizeof bucket->address || (!is_s3 && looks_remote(address)))
        return error_set(
            ret_error, VARVE_INVALID,
            "a bucket is s3://BUCKET/PREFIX or a folder, in at most %u bytes. For another "
            "provider, set AWS_ENDPOINT_URL; for a folder with a colon, begin with ./",
            BUCKET_ADDRESS_BYTES - 1);

    if (options->key_file != NULL) {
        const enum varve_status status = cipher_load(options->key_file, &bucket->cipher, ret_error);
        if (status != VARVE_OK)
            return status;
        bucket->is_encrypted = true;
        snprintf(bucket->mark, sizeof bucket->mark, OBJECT_MARK_ENCRYPTED "%.32s",
                 bucket->cipher.id);
    }

    while (size > (is_s3 ? strlen(S3_SCHEME) : 1) && address[size - 1] == '/')
        size--;
    memcpy(bucket->address, address, size);
    return is_s3 ? s3_open(bucket->address + strlen(S3_SCHEME), &bucket->retry, &bucket->s3,
                           ret_error)
                 : VARVE_OK;
}

void bucket_close(struct bucket *bucket)
{
    s3_close(bucket->s3);
    bucket->s3 = NULL;
}

/* Creates the directory if it is missing, and makes its name durable. */
static enum varve_status dir_ensure(const char *path)
{
    char parent[FILENAME_BYTES_MAX];
    const enum varve_status status = env_make_dir(env_posix(), path);
    filename_parent(parent, path);
    if (status == VARVE_EXISTS)
        return VARVE_OK;
    return status == VARVE_OK ? env_sync_dir(env_posix(), parent) : env_needed(status);
}

enum varve_status bucket_create(struct bucket *bucket, struct varve_error *ret_error)
{
    if (bucket->s3 != NULL)
        return VARVE_OK;
    return explain(bucket, NULL, "created", dir_ensure(bucket->address), ret_error);
}

/* Creates the directories between the bucket and the object `name`. */
static enum varve_status dirs_ensure(const struct bucket *bucket, const char *name)
{
    enum varve_status status = VARVE_OK;
    for (const char *slash = strchr(name, '/'); status == VARVE_OK && slash != NULL;
         slash = strchr(slash + 1, '/')) {
        char path[PATH_BYTES];
        snprintf(path, sizeof path, "%s/%.*s", bucket->address, (int)(slash - name), name);
        status = dir_ensure(path);
    }
    return status;
}

static enum varve_status folder_put(const struct bucket *bucket, const char *name,
                                    struct varve_slice bytes)
{
    char temporary[OBJECT_NAME_BYTES], from[PATH_BYTES], to[PATH_BYTES], dir[FILENAME_BYTES_MAX];
    uint64_t random = 0;
    enum varve_status status = env_random(env_posix(), &random, sizeof random);
    snprintf(temporary, sizeof temporary, OBJECT_TEMPORARY_PREFIX "%016" PRIx64, random);
    if (status == VARVE_OK)
        status = dirs_ensure(bucket, temporary);
    if (status == VARVE_OK)
        status = dirs_ensure(bucket, name);
    if (status != VARVE_OK)
        return status;

    status = env_write_file(env_posix(), path_of(bucket, temporary, from), bytes);
    if (status == VARVE_OK)
        status = env_rename(env_posix(), from, path_of(bucket, name, to));
    if (status != VARVE_OK) {
        (void)remove(from); /* if it stays, it is pruned */
        return status;
    }
    filename_parent(dir, to);
    return env_sync_dir(env_posix(), dir);
}

static enum varve_status raw_put(struct bucket *bucket, const char *name, struct varve_slice bytes,
                                 struct varve_error *ret_error)
{
    const enum varve_status status =
        bucket->s3 != NULL ? s3_put(bucket->s3, name, bytes) : folder_put(bucket, name, bytes);
    return explain(bucket, name, "written", status, ret_error);
}

/* Identifies the disk of a folder by the inode of its mark. 0: there is no mark, or no folder. */
static uint64_t disk_identify(const struct bucket *bucket)
{
    char path[PATH_BYTES];
    struct stat info;
    if (bucket->s3 != NULL || stat(path_of(bucket, bucket->mark, path), &info) != 0)
        return 0;

    /* Two disks can have the same device and inode numbers, so the inode's time counts too. */
    const uint64_t parts[] = {info.st_dev, info.st_ino, (uint64_t)info.st_ctim.tv_sec,
                              (uint64_t)info.st_ctim.tv_nsec};
    return hash_slice(varve_slice_of(parts, sizeof parts)) | 1;
}

enum varve_status bucket_check_disk(const struct bucket *bucket, struct varve_error *ret_error)
{
    /* An unmounted disk leaves its mount point behind, as an empty folder on another disk. */
    const uint64_t disk = disk_identify(bucket);
    if (bucket->s3 == NULL && disk == 0)
        return bucket_fail(bucket, bucket->mark, VARVE_IO, ret_error,
                           "%s. Is the disk mounted? If the folder was emptied, start the "
                           "command again",
                           strerror(errno));
    if (disk != bucket->disk)
        return bucket_fail(bucket, NULL, VARVE_CONFLICT, ret_error, "is on another disk now");
    return VARVE_OK;
}

enum varve_status bucket_mark(struct bucket *bucket, struct varve_error *ret_error)
{
    if (bucket->s3 != NULL)
        return raw_put(bucket, bucket->mark, varve_slice_str(""), ret_error);

    /* Never replace the mark: a second command would take that for a swapped disk. */
    char path[PATH_BYTES];
    struct env_file *file = NULL;
    enum varve_status status = env_open(env_posix(), path_of(bucket, bucket->mark, path),
                                        ENV_OPEN_WRITE | ENV_OPEN_CREATE, &file);
    if (status == VARVE_OK)
        status = env_file_close(file);
    if (status == VARVE_OK)
        status = env_sync_dir(env_posix(), bucket->address);
    bucket->disk = disk_identify(bucket);
    return explain(bucket, bucket->mark, "written", status, ret_error);
}

static enum varve_status encrypted_put(struct bucket *bucket, const char *name,
                                       struct varve_slice bytes, struct varve_error *ret_error)
{
    struct buf copy = {0};
    enum varve_status status = buf_assign(&copy, bytes);
    if (status == VARVE_OK)
        status = cipher_encrypt(&bucket->cipher, name, &copy);
    if (status == VARVE_OK)
        status = raw_put(bucket, name, buf_slice(&copy), ret_error);
    else
        (void)bucket_fail(bucket, name, status, ret_error, "cannot be encrypted: %s",
                          status_reason(status));
    buf_deinit(&copy);
    return status;
}

enum varve_status bucket_put(struct bucket *bucket, const char *name, struct varve_slice bytes,
                             struct varve_error *ret_error)
{
    enum varve_status status = bucket_check_disk(bucket, ret_error);
    if (status == VARVE_OK)
        status = (bucket->is_encrypted ? encrypted_put : raw_put)(bucket, name, bytes, ret_error);
    return status == VARVE_OK ? bucket_check_disk(bucket, ret_error) : status;
}

/* Reads an object of a folder. If the disk has gone since the listing, this waits for it, so that
 * its objects do not pass for lost. VARVE_CORRUPT: the disk has a bad sector. */
static enum varve_status folder_get(const struct bucket *bucket, const char *name, size_t max_bytes,
                                    struct buf *out)
{
    char path[PATH_BYTES];
    struct retry retry = {0};
    while (!retry_is_stopped(&bucket->retry)) {
        const uint64_t disk = disk_identify(bucket);
        const enum varve_status status =
            env_read_file(env_posix(), path_of(bucket, name, path), max_bytes, out);
        const bool is_bad_sector = status == VARVE_IO && errno == EIO;
        if (status == VARVE_OK || bucket->disk == 0 || (disk != 0 && disk_identify(bucket) == disk))
            return is_bad_sector ? VARVE_CORRUPT : status;
        if (!retry_wait(&retry, &bucket->retry, "the folder of the bucket has gone"))
            return env_needed(status);
    }
    return status_raise(VARVE_CANCELLED);
}

static enum varve_status decrypt(const struct bucket *bucket, const char *name, struct buf *bytes,
                                 struct varve_error *ret_error)
{
    const enum varve_status status = cipher_decrypt(&bucket->cipher, name, bytes);
    if (status == VARVE_OK)
        return VARVE_OK;
    return bucket_fail(bucket, name, status, ret_error, "%s",
                       status == VARVE_CORRUPT ? "is damaged: it was truncated, altered or renamed"
                                               : "this system does not allow AES-256-GCM");
}

enum varve_status bucket_get(struct bucket *bucket, const char *name, size_t max_bytes,
                             struct buf *out, struct varve_error *ret_error)
{
    if (bucket->is_encrypted)
        max_bytes += CIPHER_OVERHEAD_BYTES;
    const enum varve_status status = bucket->s3 != NULL ? s3_get(bucket->s3, name, max_bytes, out)
                                                        : folder_get(bucket, name, max_bytes, out);
    if (status == VARVE_OK)
        return bucket->is_encrypted ? decrypt(bucket, name, out, ret_error) : VARVE_OK;

    buf_clear(out);
    if (status == VARVE_NOT_FOUND)
        return bucket_fail(bucket, name, VARVE_CORRUPT, ret_error, "is missing");
    if (status == VARVE_CORRUPT && bucket->s3 == NULL)
        return bucket_fail(bucket, name, status, ret_error, "is damaged: %s", strerror(EIO));
    if (status == VARVE_TOO_LARGE)
        return bucket_fail(bucket, name, VARVE_CORRUPT, ret_error,
                           "is damaged: it has more than %zu bytes", max_bytes);
    return explain(bucket, name, "read", status, ret_error);
}

enum varve_status bucket_remove(struct bucket *bucket, const char *name,
                                struct varve_error *ret_error)
{
    char path[PATH_BYTES];
    enum varve_status status = bucket_check_disk(bucket, ret_error);
    if (status != VARVE_OK)
        return status;

    status = bucket->s3 != NULL ? s3_remove(bucket->s3, name)
                                : env_remove(env_posix(), path_of(bucket, name, path));
    return status == VARVE_NOT_FOUND ? VARVE_OK
                                     : explain(bucket, name, "removed", status, ret_error);
}

struct walk {
    const struct bucket *bucket;
    const char *prefix; /* of the names in this directory: empty, or with a slash at its end */
    unsigned depth;
    s3_entry_fn each;
    void *context;
};

static enum varve_status walk_entry(void *context, const char *leaf)
{
    const struct walk *walk = context;
    char name[OBJECT_NAME_BYTES], path[PATH_BYTES];
    struct stat info;

    /* A longer name is none of varve's. One byte stays free for a slash. */
    const size_t size = (size_t)snprintf(name, sizeof name, "%s%s", walk->prefix, leaf);
    if (size + 1 >= sizeof name || strcmp(leaf, "lost+found") == 0)
        return VARVE_OK;
    if (stat(path_of(walk->bucket, name, path), &info) != 0)
        return errno == ENOENT ? VARVE_OK : status_of_errno(errno);

    if (S_ISREG(info.st_mode))
        return walk->each(walk->context, &(struct s3_entry){name, (uint64_t)info.st_size,
                                                            (uint64_t)info.st_mtime * 1000});
    if (!S_ISDIR(info.st_mode) || walk->depth == FOLDER_DEPTH_MAX)
        return VARVE_OK;

    struct walk below = *walk;
    memcpy(name + size, "/", sizeof "/");
    below.prefix = name;
    below.depth++;
    return env_list(env_posix(), path, walk_entry, &below);
}

enum varve_status bucket_list(struct bucket *bucket, s3_entry_fn each, void *context,
                              struct varve_error *ret_error)
{
    struct walk walk = {.bucket = bucket, .prefix = "", .each = each, .context = context};
    bucket->disk = disk_identify(bucket);
    const enum varve_status status =
        bucket->s3 != NULL ? s3_list(bucket->s3, each, context)
                           : env_list(env_posix(), bucket->address, walk_entry, &walk);
    return explain(bucket, NULL, "listed", env_needed(status), ret_error);
}
