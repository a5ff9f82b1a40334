/* File names and CURRENT: each has exactly one valid spelling. */
#include "format/filename.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/crc32c.h"
#include "support.h"

#define IGNORED_ID 9u /* for a kind of file that has no id */

static const struct file {
    const char *name;
    enum file_kind kind;
    uint64_t id;
} files[] = {
    {"CURRENT", FILE_CURRENT, IGNORED_ID},
    {"LOCK", FILE_LOCK, IGNORED_ID},
    {"lost", FILE_LOST_DIR, IGNORED_ID},
    {"manifest-000001", FILE_MANIFEST, 1},
    {"000002.wal", FILE_WAL, 2},
    {"999999.sst", FILE_TABLE, 999999},
    {"1000000.sst", FILE_TABLE, 1000000},
    {"CURRENT.tmp", FILE_CURRENT_TEMPORARY, 0},
    {"9223372036854775807.sst", FILE_TABLE, INT64_MAX},
};

TEST_EACH(file_name_is_built_from_kind_and_id_and_parsed_back, file, files)
{
    char path[FILENAME_BYTES_MAX], expected_path[FILENAME_BYTES_MAX];
    snprintf(expected_path, sizeof expected_path, "dir/%s", file->name);
    enum file_kind kind = FILE_LOCK;
    uint64_t id = 0;

    ck_ok(filename_path(path, "dir", file->kind, file->id));
    ck_assert(filename_parse(file->name, &kind, &id));

    ck_assert_str_eq(path, expected_path);
    ck_assert_int_eq(kind, file->kind);
    ck_assert_uint_eq(id, file->id == IGNORED_ID ? 0 : file->id);
}

/* The store must never take a user's file for its own. An id is from 1 to 2^63 - 1, and is padded
 * with zeros to exactly six digits. */
TEST(name_that_is_not_spelled_exactly_like_a_store_file_is_foreign)
{
    static const char *const foreign[] = {
        "",
        "current",
        "CURRENT1",
        "LOCK ",
        "00001.wal",
        "0000001.wal",
        "000000.wal",
        "000001.wal.tmp",
        "000001.WAL",
        "manifest-1",
        "manifest-",
        "manifest--00001",
        "-00001.sst",
        "000001sst",
        "manifest-000001x",
        "9223372036854775808.sst",
        "x",
        "+00001.sst",
        "lost1",
        "99999999999999999999999999.sst",
        "a000001.sst",
        "000001.sst\n",
        "0x0001.sst",
        "1000000000000000000000000000001.wal",
    };

    for (size_t i = 0; i < COUNT_OF(foreign); i++) {
        enum file_kind kind = FILE_LOCK;
        uint64_t id = 0;
        ck_assert_msg(!filename_parse(foreign[i], &kind, &id), "%s", foreign[i]);
    }
}

/* Builds the path of CURRENT in a directory whose name has so many bytes. */
static enum varve_status path_in_directory_of(size_t dir_bytes, char ret_path[FILENAME_BYTES_MAX])
{
    char dir[2 * FILENAME_BYTES_MAX] = "";
    memset(dir, 'd', dir_bytes);
    return filename_path(ret_path, dir, FILE_CURRENT, 0);
}

TEST(path_that_does_not_fit_with_its_nul_is_refused)
{
    const size_t longest_dir = FILENAME_BYTES_MAX - sizeof "/CURRENT";
    char path[FILENAME_BYTES_MAX];

    ck_ok(path_in_directory_of(longest_dir, path));
    ck_assert_uint_eq(strlen(path), FILENAME_BYTES_MAX - 1);

    ck_status(path_in_directory_of(longest_dir + 1, path), VARVE_TOO_LARGE);
    ck_status(path_in_directory_of(FILENAME_BYTES_MAX + 7, path), VARVE_TOO_LARGE); /* by itself */
}

/* An id has at least six digits, and at most those of 2^63 - 1. */
TEST(current_round_trips_manifest_ids_of_any_width)
{
    static const uint64_t ids[] = {1, 999999, 1000000, INT64_MAX};
    for (size_t i = 0; i < COUNT_OF(ids); i++) {
        char text[CURRENT_BYTES_MAX];
        uint64_t id = 0;

        const size_t size = current_encode(text, ids[i]);
        ck_ok(current_decode(text, size, &id));

        ck_assert_uint_eq(id, ids[i]);
    }
}

TEST(current_is_one_line_with_version_manifest_and_crc)
{
    const char *before_crc = "varve 1 manifest-000001 crc32c=";
    char text[CURRENT_BYTES_MAX];

    const size_t size = current_encode(text, /* manifest_id */ 1);

    ck_assert_mem_eq(text, before_crc, strlen(before_crc));
    ck_assert_uint_eq(size, strlen(before_crc) + strlen("0a1b2c3d\n"));
}

/* Decodes a line of CURRENT after adding its correct crc. */
static enum varve_status decode_with_crc(const char *line)
{
    struct buf text = {0};
    uint64_t id = 0;
    ck_ok(buf_append_format(&text, "%s", line));
    uint32_t crc = crc32c_extend(0, text.data, text.size);
    ck_ok(buf_append_format(&text, "%08x\n", crc));
    enum varve_status status = current_decode(text.data, text.size, &id);
    buf_deinit(&text);
    return status;
}

/* The number after "varve" is the version of the line, which decides about the rest. */
TEST(current_of_another_version_is_unsupported)
{
    ck_ok(decode_with_crc("varve 1 manifest-000001 crc32c="));

    ck_status(decode_with_crc("varve 2 manifest-000001 crc32c="), VARVE_UNSUPPORTED);
    ck_status(decode_with_crc("varve 11 whatever crc32c="), VARVE_UNSUPPORTED);
}

/* The only valid spelling is that of "varve 1 manifest-000001 crc32c=". */
TEST(misspelled_current_is_corrupt_even_with_a_correct_crc)
{
    ck_status(decode_with_crc("varve 1 manifest-1 crc32c="), VARVE_CORRUPT);
    ck_status(decode_with_crc("varve 1 manifest-000000 crc32c="), VARVE_CORRUPT);
    ck_status(decode_with_crc("varve 1 000001.sst crc32c="), VARVE_CORRUPT);
    ck_status(decode_with_crc("varve 1  manifest-000001 crc32c="), VARVE_CORRUPT);
    ck_status(decode_with_crc("warve 1 manifest-000001 crc32c="), VARVE_CORRUPT);
    ck_status(decode_with_crc(""), VARVE_CORRUPT);
}

TEST(oversized_or_empty_current_is_corrupt)
{
    const char oversized[2 * CURRENT_BYTES_MAX] = {0};
    uint64_t id = 0;

    ck_status(current_decode(oversized, sizeof oversized, &id), VARVE_CORRUPT);
    ck_status(current_decode("\n", 1, &id), VARVE_CORRUPT);
    ck_status(current_decode(NULL, 0, &id), VARVE_CORRUPT);
}
