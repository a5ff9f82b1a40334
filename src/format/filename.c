/*
 * The parser rebuilds the name from the parsed id and compares the two, so it accepts only names
 * that the store itself would generate.
 */
#include "format/filename.h"

#include <assert.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/crc32c.h"

#define NAME_BYTES_MAX 40 /* a prefix or suffix, and 19 digits */
#define FILE_ID_MAX ((uint64_t)INT64_MAX)

#define CURRENT_BEGIN "varve "
#define CURRENT_VERSION "1"
#define CURRENT_CRC_MARK " crc32c="
#define CURRENT_CRC_DIGITS 8u

/* The name of each kind of file; NULL for the kinds whose names contain an id. */
static const char *const fixed_names[] = {
    [FILE_CURRENT] = "CURRENT",
    [FILE_LOCK] = "LOCK",
    [FILE_CURRENT_TEMPORARY] = "CURRENT.tmp",
    [FILE_LOST_DIR] = "lost",
    [FILE_RESERVE] = "RESERVE",
    [FILE_LIVE] = "LIVE",
    [FILE_LIVE_TEMPORARY] = "LIVE.tmp",
};

/* Writes the name of a file, without its directory. */
static void name_make(char ret_name[NAME_BYTES_MAX], enum file_kind kind, uint64_t id)
{
    assert(kind < ARRAY_COUNT(fixed_names));
    if (kind == FILE_MANIFEST)
        snprintf(ret_name, NAME_BYTES_MAX, "manifest-%06" PRIu64, id);
    else if (kind == FILE_WAL)
        snprintf(ret_name, NAME_BYTES_MAX, "%06" PRIu64 ".wal", id);
    else if (kind == FILE_TABLE)
        snprintf(ret_name, NAME_BYTES_MAX, "%06" PRIu64 ".sst", id);
    else
        snprintf(ret_name, NAME_BYTES_MAX, "%s", fixed_names[kind]);
}

enum varve_status filename_path(char *ret_path, const char *dir, enum file_kind kind, uint64_t id)
{
    char name[NAME_BYTES_MAX] = {0};
    name_make(name, kind, id);
    size_t dir_bytes = strlen(dir), name_bytes = strlen(name);
    if (dir_bytes >= FILENAME_BYTES_MAX || dir_bytes + 1 + name_bytes >= FILENAME_BYTES_MAX)
        return status_raise(VARVE_TOO_LARGE);
    memcpy(ret_path, dir, dir_bytes);
    ret_path[dir_bytes] = '/';
    memcpy(ret_path + dir_bytes + 1, name, name_bytes + 1);
    return VARVE_OK;
}

void filename_parent(char *ret_parent, const char *path)
{
    const char *slash = strrchr(path, '/');
    size_t size = slash != NULL ? (size_t)(slash - path) : 1;
    if (size == 0) /* directly in the root directory */
        size = 1;
    memcpy(ret_parent, slash != NULL ? path : ".", size);
    ret_parent[size] = '\0';
}

const char *filename_base(const char *path)
{
    const char *slash = strrchr(path, '/');
    return slash != NULL ? slash + 1 : path;
}

/* The value of the first run of digits in `text`; 0 when there is none or it is too large. */
static uint64_t first_number(const char *text)
{
    uint64_t number = 0;
    for (text += strcspn(text, "0123456789"); *text >= '0' && *text <= '9'; text++) {
        uint64_t digit = (uint64_t)(*text - '0');
        if (number > (FILE_ID_MAX - digit) / 10)
            return 0;
        number = number * 10 + digit;
    }
    return number;
}

bool filename_parse(const char *name, enum file_kind *ret_kind, uint64_t *ret_id)
{
    /* Build the name that each kind would have with this id, so that no other spelling passes. */
    const uint64_t id = first_number(name); /* 0: the name has no id */
    for (enum file_kind kind = 0; kind < ARRAY_COUNT(fixed_names); kind++) {
        const bool kind_has_id = fixed_names[kind] == NULL;
        if (kind_has_id != (id != 0))
            continue;
        char expected[NAME_BYTES_MAX] = {0};
        name_make(expected, kind, id);
        if (strcmp(name, expected) == 0) {
            *ret_kind = kind;
            *ret_id = id;
            return true;
        }
    }
    return false;
}

size_t current_encode(char ret_text[CURRENT_BYTES_MAX], uint64_t manifest_id)
{
    char name[NAME_BYTES_MAX] = {0};
    name_make(name, FILE_MANIFEST, manifest_id);
    int bytes = snprintf(ret_text, CURRENT_BYTES_MAX,
                         CURRENT_BEGIN CURRENT_VERSION " %s" CURRENT_CRC_MARK, name);
    uint32_t crc = crc32c_extend(0, ret_text, (size_t)bytes);
    bytes += snprintf(ret_text + bytes, CURRENT_BYTES_MAX - (size_t)bytes, "%08" PRIx32 "\n", crc);
    return (size_t)bytes;
}

/* True if the line ends in the crc of the preceding text. All format versions end this way. */
static bool current_crc_matches(const char *text, size_t size)
{
    const size_t end_bytes = CURRENT_CRC_DIGITS + 1;
    if (size <= end_bytes)
        return false;
    char expected[CURRENT_CRC_DIGITS + 2] = {0};
    snprintf(expected, sizeof expected, "%08" PRIx32 "\n",
             crc32c_extend(0, text, size - end_bytes));
    return memcmp(text + size - end_bytes, expected, end_bytes) == 0;
}

enum varve_status current_decode(const void *data, size_t size, uint64_t *ret_manifest_id)
{
    char text[CURRENT_BYTES_MAX + 1] = {0};
    if (size == 0 || size > CURRENT_BYTES_MAX)
        return status_raise(VARVE_CORRUPT);
    memcpy(text, data, size);
    if (!current_crc_matches(text, size) ||
        strncmp(text, CURRENT_BEGIN, strlen(CURRENT_BEGIN)) != 0)
        return status_raise(VARVE_CORRUPT);
    const char *version = text + strlen(CURRENT_BEGIN);
    if (strncmp(version, CURRENT_VERSION " ", strlen(CURRENT_VERSION " ")) != 0)
        return status_raise(VARVE_UNSUPPORTED);

    /* Encode the id again and compare, so that only one spelling is accepted. */
    uint64_t id = first_number(version + strlen(CURRENT_VERSION));
    char expected[CURRENT_BYTES_MAX] = {0};
    if (id == 0 || current_encode(expected, id) != size || memcmp(text, expected, size) != 0)
        return status_raise(VARVE_CORRUPT);
    *ret_manifest_id = id;
    return VARVE_OK;
}

enum varve_status current_recognize(const void *data, size_t size, const char **ret_text)
{
    static const char leveldb[] = "MANIFEST-", unfinished[] = CURRENT_UNFINISHED;
    if (size >= sizeof leveldb - 1 && memcmp(data, leveldb, sizeof leveldb - 1) == 0) {
        *ret_text = "this is a LevelDB or RocksDB database, not a varve store";
        return status_raise(VARVE_UNSUPPORTED);
    }
    if (size == sizeof unfinished - 1 && memcmp(data, unfinished, size) == 0) {
        *ret_text = "a restore into this directory was not finished: run the restore again";
        return status_raise(VARVE_CORRUPT);
    }
    return VARVE_OK;
}
