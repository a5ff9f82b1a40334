/* Single bytes are damaged with functions of crash_env; whole files are written with env
 * functions. */
#include "recovery_rig.h"

#include <check.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "must.h"

#define PATH_BYTES 64
#define PATHS_AT_ONCE 4

void expect_open_fails(struct fixture *f, enum varve_status status, const char *name,
                       uint64_t offset)
{
    for (int attempt = 0; attempt < 2; attempt++) {
        struct varve_error error = {0};
        enum varve_status got = rig_try_open(f->env, &f->options, &f->db, &error);
        ck_assert_msg(got == status, "the open returns %s (%s, %s)", varve_status_name(got),
                      error.text, error.path);
        ck_assert_int_eq(error.status, status);
        ck_assert_msg(strstr(error.path, name) != NULL || strstr(error.text, name) != NULL,
                      "the error does not name %s: %s, %s", name, error.path, error.text);
        if (offset != ANY_OFFSET)
            ck_assert_uint_eq(error.offset, offset);
    }
    f->db = NULL;
}

uint64_t active_wal_segment(struct fixture *f)
{
    return rig_stats(f->db).wal_segment;
}

const char *wal_segment_path(uint64_t id)
{
    static char path[PATHS_AT_ONCE][PATH_BYTES];
    static unsigned turn;
    char *at = path[turn++ % PATHS_AT_ONCE];
    snprintf(at, PATH_BYTES, RIG_STORE "/%06" PRIu64 ".wal", id);
    return at;
}

struct wal_frame find_wal_frame(struct fixture *f, uint64_t segment, size_t n)
{
    struct wal_reader reader = {0};
    struct wal_frame frame = {0};
    ck_assert_int_eq(wal_reader_open(&reader, f->env, wal_segment_path(segment), segment,
                                     /* sealed_length */ 0, NULL),
                     VARVE_OK);
    for (size_t i = 0; i <= n; i++)
        ck_assert_int_eq(wal_reader_next(&reader, &frame), VARVE_OK);
    wal_reader_close(&reader);
    return frame;
}

void damage_wal_frame(struct fixture *f, uint64_t segment, size_t n)
{
    /* Any byte of the frame would do. This one is in its header, which has 56. */
    const uint64_t offset = find_wal_frame(f, segment, n).offset + 50;
    ck_assert(crash_env_flip_byte(f->crash, wal_segment_path(segment), offset, /* mask */ 1));
}

static void count_if_matching(void *context, const char *path, struct varve_slice content)
{
    struct found_files *search = context;
    if (strncmp(path, search->prefix, strlen(search->prefix)) != 0 ||
        strstr(path, search->part) == NULL)
        return;
    if (search->count++ > 0)
        return;
    snprintf(search->path, sizeof search->path, "%s", path);
    must_ok(buf_assign(&search->content, content));
}

size_t find_files(struct fixture *f, const char *prefix, const char *part, struct found_files *ret)
{
    struct found_files search = {.prefix = prefix, .part = part};
    crash_env_each_file(f->crash, count_if_matching, &search);
    *ret = search;
    return search.count;
}

size_t count_files(struct fixture *f, const char *prefix, const char *part)
{
    struct found_files found;
    find_files(f, prefix, part, &found);
    buf_deinit(&found.content);
    return found.count;
}

void fixture_write_file(struct fixture *f, const char *path, const void *data, size_t size)
{
    struct env_file *file = NULL;
    must_ok(env_open(f->env, path, ENV_OPEN_WRITE | ENV_OPEN_CREATE | ENV_OPEN_TRUNCATE, &file));
    must_ok(env_file_write(file, 0, varve_slice_of(data, size)));
    must_ok(env_file_sync(file));
    must_ok(env_file_close(file));
}

void fixture_open_with_spare_segments(struct fixture *f)
{
    fixture_open_new_store(f);
    f->options.wal_segments_spare = 4;
    fixture_close(f);
    fixture_open(f);
}

uint64_t fixture_open_with_three_segments(struct fixture *f)
{
    fixture_open_new_store(f);
    uint64_t first = active_wal_segment(f);
    rig_put(f->db, "a", "1", VARVE_SYNC_OFF);
    ck_assert_int_eq(varve_flush(f->db, /* wait */ false), VARVE_OK);
    rig_put(f->db, "b", "2", VARVE_SYNC_OFF);
    ck_assert_int_eq(varve_flush(f->db, /* wait */ false), VARVE_OK);
    rig_put(f->db, "c", "3", VARVE_SYNC_ON);
    ck_assert_uint_eq(active_wal_segment(f), first + 2);
    return first;
}
