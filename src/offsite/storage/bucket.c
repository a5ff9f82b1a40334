/*
 * In a folder, an object is written under a random name in tmp/, synced and renamed. So two writers
 * do not disturb each other, and a kill leaves no half object.
 */
#include "offsite/storage/bucket.h"

#include <dirent.h>
#include <errno.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/hash.h"
#include "offsite/storage/object_format.h"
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

/* Returns `status`. If that is a failure, sets the error to "cannot be `done`: REASON". */
static enum varve_status describe_failure(const struct bucket *bucket, const char *name,
                                          const char *done, enum varve_status status,
                                          struct varve_error *ret_error)
{
    if (status == VARVE_OK)
        return VARVE_OK;
    const char *reason =
        bucket->s3 != NULL ? s3_reason(bucket->s3) : status_reason(env_needed(status));
    return bucket_fail(bucket, name, status, ret_error, "cannot be %s: %s", done, reason);
}

/* Whether other programs would take the address for a remote place: a URL, b2:shop or host:dir. */
static bool looks_remote(const char *address)
{
    return address[strcspn(address, ":/")] == ':' || strstr(address, "://") != NULL;
}

bool bucket_is_at(const char *address)
{
    /* What looks remote may still be local: a backup may have a time with colons as its name. */
    if (looks_remote(address) && access(address, F_OK) != 0)
        return true;

    /* A folder is a bucket if it has the mark of one, or the directory for the files of bases. */
    static const char *const signs[] = {OBJECT_MARK_NAME, OBJECT_FILE_PREFIX};
    for (size_t i = 0; i < ARRAY_COUNT(signs); i++) {
        char path[PATH_BYTES];
        struct env_file_info info;
        snprintf(path, sizeof path, "%.*s/%s", (int)BUCKET_ADDRESS_BYTES, address, signs[i]);
        if (env_info(env_posix(), path, &info) == VARVE_OK)
            return true;
    }
    return false;
}

enum varve_status bucket_open(struct bucket *bucket, const struct bucket_options *options,
                              struct varve_error *ret_error)
{
    const char *address = options->address;
    const bool is_s3 = strncmp(address, S3_SCHEME, strlen(S3_SCHEME)) == 0;
    size_t size = strlen(address);
    *bucket = (struct bucket){.retry = options->retry, .mark = OBJECT_MARK_NAME};
    if (size == 0 || size >= sizeof bucket->address || (!is_s3 && looks_remote(address)))
        return error_set(ret_error, VARVE_INVALID,
                         "a bucket must be s3://BUCKET/PREFIX or a directory, at most %u bytes "
                         "long. For another provider, set AWS_ENDPOINT_URL; if a directory's path "
                         "contains a colon, start it with ./",
                         BUCKET_ADDRESS_BYTES - 1);

    /* The mark is the object that identifies a bucket. With encryption its name has the key's
     * id. */
    if (options->key_file != NULL) {
        RETURN_UNLESS_OK(cipher_load(options->key_file, &bucket->cipher, ret_error));
        bucket->is_encrypted = true;
        snprintf(bucket->mark, sizeof bucket->mark, OBJECT_MARK_ENCRYPTED "%.32s",
                 bucket->cipher.id);
    }

    /* Drop slashes at the end, except those of "s3://" and of the root directory. */
    const size_t size_min = is_s3 ? strlen(S3_SCHEME) : strlen("/");
    while (size > size_min && address[size - 1] == '/')
        size--;
    memcpy(bucket->address, address, size);
    if (!is_s3)
        return VARVE_OK;
    return s3_open(bucket->address + strlen(S3_SCHEME), &bucket->retry, &bucket->s3, ret_error);
}

enum varve_status bucket_copy(const struct bucket *bucket, const struct retry_policy *policy,
                              struct bucket *ret_copy, struct varve_error *ret_error)
{
    *ret_copy = *bucket;
    ret_copy->retry = *policy;
    ret_copy->s3 = NULL;
    if (bucket->s3 != NULL && s3_copy(bucket->s3, policy, &ret_copy->s3) != VARVE_OK)
        return error_no_memory(ret_error);
    return VARVE_OK;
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
    if (status == VARVE_EXISTS)
        return VARVE_OK;
    RETURN_UNLESS_OK(env_needed(status));
    filename_parent(parent, path);
    return env_sync_dir(env_posix(), parent);
}

/* The callback of env_list: ends it with VARVE_END at a manifest, which only stores have. */
static enum varve_status stop_at_manifest(void *context, const char *name)
{
    enum file_kind kind = FILE_CURRENT;
    uint64_t id = 0;
    return filename_parse(name, &kind, &id) && kind == FILE_MANIFEST ? VARVE_END : VARVE_OK;
}

static enum varve_status stop_at_mark(void *context, const char *name)
{
    return strncmp(name, OBJECT_MARK_PREFIX, strlen(OBJECT_MARK_PREFIX)) == 0 ? VARVE_END
                                                                              : VARVE_OK;
}

/* Whether `outer`, a part of the bucket's address, has the mark of a bucket, with any key. */
static bool has_mark(struct bucket *bucket, const char *outer)
{
    if (bucket->s3 == NULL)
        return env_list(env_posix(), outer, stop_at_mark, NULL) == VARVE_END;
    char mark[PATH_BYTES];
    snprintf(mark, sizeof mark, "%.*s/" OBJECT_MARK_PREFIX, (int)BUCKET_ADDRESS_BYTES, outer);
    return s3_has_key(bucket->s3, strchr(mark + strlen(S3_SCHEME), '/') + 1);
}

/* Fails if the bucket would be within a store, which --replace then refuses to put aside, or within
 * a folder that belongs to another bucket. What cannot be listed passes. */
static enum varve_status surroundings_check(struct bucket *bucket, struct varve_error *ret_error)
{
    /* A folder that does not exist yet is judged by its parent, and by its own name. */
    char path[PATH_MAX + BUCKET_ADDRESS_BYTES], parent[FILENAME_BYTES_MAX];
    filename_parent(parent, bucket->address);
    if (bucket->s3 != NULL) {
        snprintf(path, sizeof path, "%s", bucket->address);
    } else if (realpath(bucket->address, path) == NULL) {
        if (realpath(parent, path) == NULL)
            return VARVE_OK; /* creating the folder fails, and says why */
        snprintf(path + strlen(path), BUCKET_ADDRESS_BYTES, "/%s", filename_base(bucket->address));
    }

    /* Shorten the path by one folder after the other. */
    char *const names = bucket->s3 != NULL ? path + strlen(S3_SCHEME) : path;
    for (char *slash = strrchr(names, '/'); slash != NULL; slash = strrchr(names, '/')) {
        if (bucket->s3 == NULL && env_list(env_posix(), path, stop_at_manifest, NULL) == VARVE_END)
            return bucket_fail(
                bucket, NULL, VARVE_INVALID, ret_error,
                "%s is a store or a one-off backup; choose a new directory outside it", path);
        *slash = '\0';
        if (object_folder_is_reserved(slash + 1) && has_mark(bucket, path))
            return bucket_fail(
                bucket, NULL, VARVE_INVALID, ret_error,
                "directory %s belongs to the backup at %s; choose a new directory or prefix",
                slash + 1, path);
    }
    return VARVE_OK;
}

enum varve_status bucket_create(struct bucket *bucket, struct varve_error *ret_error)
{
    RETURN_UNLESS_OK(surroundings_check(bucket, ret_error));
    if (bucket->s3 != NULL)
        return VARVE_OK;
    return describe_failure(bucket, NULL, "created", dir_ensure(bucket->address), ret_error);
}

/* Creates the directories between the bucket and the object `name`. */
static enum varve_status dirs_ensure(const struct bucket *bucket, const char *name)
{
    for (const char *slash = strchr(name, '/'); slash != NULL; slash = strchr(slash + 1, '/')) {
        char path[PATH_BYTES];
        snprintf(path, sizeof path, "%s/%.*s", bucket->address, (int)(slash - name), name);
        RETURN_UNLESS_OK(dir_ensure(path));
    }
    return VARVE_OK;
}

/* Writes an object into a folder, atomically and durably: as a temporary file that is renamed. */
static enum varve_status folder_put(const struct bucket *bucket, const char *name,
                                    struct varve_slice bytes)
{
    char temporary[OBJECT_NAME_BYTES], from[PATH_BYTES], to[PATH_BYTES], dir[FILENAME_BYTES_MAX];
    uint64_t random = 0;
    RETURN_UNLESS_OK(env_random(env_posix(), &random, sizeof random));
    snprintf(temporary, sizeof temporary, OBJECT_TEMPORARY_PREFIX "%016" PRIx64, random);
    RETURN_UNLESS_OK(dirs_ensure(bucket, temporary));
    RETURN_UNLESS_OK(dirs_ensure(bucket, name));

    enum varve_status status = env_write_file(env_posix(), path_of(bucket, temporary, from), bytes);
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
    if (bucket->s3 != NULL)
        return describe_failure(bucket, name, "written", s3_put(bucket->s3, name, bytes),
                                ret_error);
    return describe_failure(bucket, name, "written", folder_put(bucket, name, bytes), ret_error);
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
    return hash_slice(varve_slice_of(parts, sizeof parts)) | 1; /* never 0 */
}

enum varve_status bucket_check_disk(const struct bucket *bucket, struct varve_error *ret_error)
{
    /* An unmounted disk leaves its mount point behind, as an empty folder on another disk. */
    const uint64_t disk = disk_identify(bucket);
    if (bucket->s3 == NULL && disk == 0)
        return bucket_fail(
            bucket, bucket->mark, VARVE_IO, ret_error,
            "%s. Is the disk mounted? If the directory was emptied, run the command again",
            strerror(errno));
    if (disk != bucket->disk)
        return bucket_fail(bucket, NULL, VARVE_CONFLICT, ret_error, "is now on a different disk");
    return VARVE_OK;
}

enum varve_status bucket_mark(struct bucket *bucket, struct varve_error *ret_error)
{
    if (bucket->s3 != NULL)
        return raw_put(bucket, bucket->mark, varve_slice_str(""), ret_error);

    /* Create the file only if it is missing. Its inode identifies the disk, so a second command
     * would take a replaced mark for a swapped disk. */
    char path[PATH_BYTES];
    struct env_file *file = NULL;
    enum varve_status status = env_open(env_posix(), path_of(bucket, bucket->mark, path),
                                        ENV_OPEN_WRITE | ENV_OPEN_CREATE, &file);
    if (status == VARVE_OK)
        status = env_file_close(file);
    if (status == VARVE_OK)
        status = env_sync_dir(env_posix(), bucket->address);
    bucket->disk = disk_identify(bucket);
    return describe_failure(bucket, bucket->mark, "written", status, ret_error);
}

/* Encrypts a copy of `bytes`, and uploads that as the object `name`. */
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
    RETURN_UNLESS_OK(bucket_check_disk(bucket, ret_error));
    if (bucket->is_encrypted)
        RETURN_UNLESS_OK(encrypted_put(bucket, name, bytes, ret_error));
    else
        RETURN_UNLESS_OK(raw_put(bucket, name, bytes, ret_error));
    return bucket_check_disk(bucket, ret_error); /* it may have been unmounted meanwhile */
}

/* Reads an object from a folder. If the folder's disk has been unmounted since the listing, this
 * waits for it by the retry policy, so that its objects do not count as lost. VARVE_CORRUPT: the
 * disk has a bad sector. */
static enum varve_status folder_get(const struct bucket *bucket, const char *name, size_t max_bytes,
                                    struct buf *out)
{
    char path[PATH_BYTES];
    struct retry retry = {0};
    while (!retry_is_stopped(&bucket->retry)) {
        const uint64_t disk = disk_identify(bucket);
        const enum varve_status status =
            env_read_file(env_posix(), path_of(bucket, name, path), max_bytes, out);
        if (status == VARVE_OK)
            return VARVE_OK;
        const bool is_bad_sector = status == VARVE_IO && errno == EIO;

        /* The failure is real if the same disk was there before and after the read. If the listing
         * has identified no disk (0), there is none to wait for. */
        if (bucket->disk == 0 || (disk != 0 && disk_identify(bucket) == disk))
            return is_bad_sector ? VARVE_CORRUPT : status;
        if (!retry_wait(&retry, &bucket->retry, "the bucket's directory has disappeared"))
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

static enum varve_status raw_get(struct bucket *bucket, const char *name, size_t max_bytes,
                                 struct buf *out)
{
    if (bucket->s3 != NULL)
        return s3_get(bucket->s3, name, max_bytes, out);
    return folder_get(bucket, name, max_bytes, out);
}

bool bucket_is_missing(struct bucket *bucket, const char *name)
{
    struct buf content = {0};
    const enum varve_status status = raw_get(bucket, name, /* max_bytes */ 0, &content);
    buf_deinit(&content);
    return status == VARVE_NOT_FOUND;
}

enum varve_status bucket_get(struct bucket *bucket, const char *name, size_t max_bytes,
                             struct buf *out, struct varve_error *ret_error)
{
    if (bucket->is_encrypted)
        max_bytes += CIPHER_OVERHEAD_BYTES;
    const enum varve_status status = raw_get(bucket, name, max_bytes, out);
    if (status == VARVE_OK && bucket->is_encrypted)
        return decrypt(bucket, name, out, ret_error);
    if (status == VARVE_OK)
        return VARVE_OK;

    /* Every way in which the object itself is unusable becomes VARVE_CORRUPT. */
    buf_clear(out);
    if (status == VARVE_NOT_FOUND)
        return bucket_fail(bucket, name, VARVE_CORRUPT, ret_error, "is missing");
    if (status == VARVE_CORRUPT && bucket->s3 == NULL) /* a bad sector */
        return bucket_fail(bucket, name, status, ret_error, "is damaged: %s", strerror(EIO));
    if (status == VARVE_TOO_LARGE)
        return bucket_fail(bucket, name, VARVE_CORRUPT, ret_error,
                           "is damaged: it has more than %zu bytes", max_bytes);
    return describe_failure(bucket, name, "read", status, ret_error);
}

enum varve_status bucket_remove(struct bucket *bucket, const char *name,
                                struct varve_error *ret_error)
{
    RETURN_UNLESS_OK(bucket_check_disk(bucket, ret_error));

    char path[PATH_BYTES];
    enum varve_status status = VARVE_OK;
    if (bucket->s3 != NULL)
        status = s3_remove(bucket->s3, name);
    else
        status = env_remove(env_posix(), path_of(bucket, name, path));
    if (status == VARVE_NOT_FOUND)
        return VARVE_OK;
    return describe_failure(bucket, name, "removed", status, ret_error);
}

struct walk {
    const struct bucket *bucket;
    const char *prefix; /* of the names in this directory: empty, or with a slash at its end */
    unsigned depth;
    s3_entry_fn each;
    void *context;
    char last_changes[OBJECT_NAME_BYTES]; /* the greatest such leaf when the listing began */
};

static enum varve_status walk_dir(struct walk walk, const char *path);

/* Passes a file on as an object, or descends into a directory, as deep as a bucket's objects lie.
 */
static enum varve_status walk_entry(const struct walk *walk, const char *leaf)
{
    char name[OBJECT_NAME_BYTES], path[PATH_BYTES];
    struct stat info;

    /* Skip what is not varve's. One byte of the name must stay free for a slash. */
    const size_t size = (size_t)snprintf(name, sizeof name, "%s%s", walk->prefix, leaf);
    if (size + 1 >= sizeof name || strcmp(leaf, "lost+found") == 0 || leaf[0] == '.')
        return VARVE_OK;
    if (stat(path_of(walk->bucket, name, path), &info) != 0)
        return errno == ENOENT ? VARVE_OK : status_of_errno(errno); /* ENOENT: just removed */

    /* A directory at this depth is not varve's. It is passed on to show that the folder is in use,
     * with a slash, so that nobody takes it for an object. */
    if (S_ISDIR(info.st_mode))
        memcpy(name + size, "/", sizeof "/");
    if (S_ISREG(info.st_mode) || (S_ISDIR(info.st_mode) && walk->depth == FOLDER_DEPTH_MAX))
        return walk->each(walk->context,
                          &(struct s3_entry){.name = name,
                                             .bytes = (uint64_t)info.st_size,
                                             .modified_ms = (uint64_t)info.st_mtime * 1000});
    if (!S_ISDIR(info.st_mode))
        return VARVE_OK;

    struct walk below = *walk;
    below.prefix = name;
    below.depth++;
    return walk_dir(below, path);
}

/* Returns whether `leaf` names changes that sort after walk->last_changes. */
static bool is_later_changes(const struct walk *walk, const char *leaf)
{
    char name[OBJECT_NAME_BYTES];
    struct object object;
    return strcmp(leaf, walk->last_changes) > 0 &&
           (size_t)snprintf(name, sizeof name, "%s%s", walk->prefix, leaf) < sizeof name &&
           object_name_parse(name, &object) && object.kind == OBJECT_CHANGES;
}

static enum varve_status last_changes_update(void *context, const char *leaf)
{
    struct walk *walk = context;
    if (is_later_changes(walk, leaf))
        snprintf(walk->last_changes, sizeof walk->last_changes, "%s", leaf);
    return VARVE_OK;
}

static int entry_compare(const struct dirent **a, const struct dirent **b)
{
    return strcmp((*a)->d_name, (*b)->d_name);
}

/* Lists a directory in the order of its names, like S3. "Listing a directory" in ../README.md
 * explains why the order matters, and why it is read twice. */
static enum varve_status walk_dir(struct walk walk, const char *path)
{
    RETURN_UNLESS_OK(env_list(env_posix(), path, last_changes_update, &walk));
    struct dirent **entries = NULL;
    const int count = scandir(path, &entries, NULL, entry_compare);
    if (count < 0)
        return status_of_errno(errno);

    enum varve_status status = VARVE_OK;
    for (int i = 0; i < count; i++) {
        if (status == VARVE_OK && !is_later_changes(&walk, entries[i]->d_name))
            status = walk_entry(&walk, entries[i]->d_name);
        free(entries[i]);
    }
    free(entries);
    return status;
}

enum varve_status bucket_list(struct bucket *bucket, s3_entry_fn each, s3_skip_fn skip,
                              void *context, struct varve_error *ret_error)
{
    struct walk walk = {.bucket = bucket, .prefix = "", .each = each, .context = context};
    bucket->disk = disk_identify(bucket);
    enum varve_status status = VARVE_OK;
    if (bucket->s3 != NULL)
        status = s3_list(bucket->s3, each, skip, context);
    else
        status = walk_dir(walk, bucket->address);
    return describe_failure(bucket, NULL, "listed", env_needed(status), ret_error);
}
