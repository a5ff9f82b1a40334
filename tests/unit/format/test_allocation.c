/*
 * Out-of-memory tests: each allocation in a round of writes and reads fails in turn. The result
 * must be VARVE_NO_MEMORY, without a crash and without leaked memory or files.
 *
 * The linker replaces the allocator (--wrap) for our own libraries. zstd allocates internally, so
 * its functions are replaced to report a lack of memory.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <zstd.h>
#include <zstd_errors.h>

#include "format/format_version.h"
#include "format/manifest_log.h"
#include "format/sstable_reader.h"
#include "format/sstable_writer.h"
#include "format/wal_reader.h"
#include "format/wal_writer.h"
#include "must.h"
#include "support.h"

#define FILE_ID 1u /* of each segment, table and manifest */

static bool counting;
static uint64_t asked;   /* number of requested allocations so far */
static uint64_t fail_at; /* number of the allocation that fails; 0: none */
static int64_t blocks;   /* counted allocations that were not freed */

void *__real_malloc(size_t size);
void *__real_calloc(size_t count, size_t size);
void *__real_realloc(void *memory, size_t size);
void *__real_aligned_alloc(size_t alignment, size_t size);
void __real_free(void *memory);
void *__wrap_malloc(size_t size);
void *__wrap_calloc(size_t count, size_t size);
void *__wrap_realloc(void *memory, size_t size);
void *__wrap_aligned_alloc(size_t alignment, size_t size);
char *__wrap_strdup(const char *text);
void __wrap_free(void *memory);

ZSTD_CCtx *__real_ZSTD_createCCtx(void);
ZSTD_DCtx *__real_ZSTD_createDCtx(void);
size_t __real_ZSTD_compressCCtx(ZSTD_CCtx *context, void *to, size_t room, const void *from,
                                size_t size, int level);
size_t __real_ZSTD_decompressDCtx(ZSTD_DCtx *context, void *to, size_t room, const void *from,
                                  size_t size);
ZSTD_CCtx *__wrap_ZSTD_createCCtx(void);
ZSTD_DCtx *__wrap_ZSTD_createDCtx(void);
size_t __wrap_ZSTD_compressCCtx(ZSTD_CCtx *context, void *to, size_t room, const void *from,
                                size_t size, int level);
size_t __wrap_ZSTD_decompressDCtx(ZSTD_DCtx *context, void *to, size_t room, const void *from,
                                  size_t size);

/* Counts an allocation, and returns whether it is the one that must fail. */
static bool count_and_refuse(void)
{
    return counting && ++asked == fail_at;
}

static void *count_block(void *memory)
{
    blocks += counting && memory != NULL;
    return memory;
}

void *__wrap_malloc(size_t size)
{
    return count_and_refuse() ? NULL : count_block(__real_malloc(size));
}

void *__wrap_calloc(size_t count, size_t size)
{
    return count_and_refuse() ? NULL : count_block(__real_calloc(count, size));
}

void *__wrap_realloc(void *memory, size_t size)
{
    if (count_and_refuse())
        return NULL;
    void *grown = __real_realloc(memory, size);
    return memory == NULL ? count_block(grown) : grown;
}

void *__wrap_aligned_alloc(size_t alignment, size_t size)
{
    return count_and_refuse() ? NULL : count_block(__real_aligned_alloc(alignment, size));
}

char *__wrap_strdup(const char *text)
{
    char *copy = __wrap_malloc(strlen(text) + 1);
    return copy != NULL ? strcpy(copy, text) : NULL;
}

void __wrap_free(void *memory)
{
    blocks -= counting && memory != NULL;
    __real_free(memory);
}

ZSTD_CCtx *__wrap_ZSTD_createCCtx(void)
{
    return count_and_refuse() ? NULL : __real_ZSTD_createCCtx();
}

ZSTD_DCtx *__wrap_ZSTD_createDCtx(void)
{
    return count_and_refuse() ? NULL : __real_ZSTD_createDCtx();
}

size_t __wrap_ZSTD_compressCCtx(ZSTD_CCtx *context, void *to, size_t room, const void *from,
                                size_t size, int level)
{
    if (count_and_refuse())
        return (size_t)-ZSTD_error_memory_allocation;
    return __real_ZSTD_compressCCtx(context, to, room, from, size, level);
}

size_t __wrap_ZSTD_decompressDCtx(ZSTD_DCtx *context, void *to, size_t room, const void *from,
                                  size_t size)
{
    if (count_and_refuse())
        return (size_t)-ZSTD_error_memory_allocation;
    return __real_ZSTD_decompressDCtx(context, to, room, from, size);
}

/* Runs `round` again and again with its first, second, ... allocation failing, until it makes
 * fewer. Each failure must yield VARVE_NO_MEMORY, and no round may leak memory. */
static void
    expect_each_failed_allocation_is_reported(enum varve_status (*round)(const struct tmpdir *dir))
{
    for (fail_at = 1;; fail_at++) {
        struct tmpdir dir;
        tmpdir_make(&dir);
        asked = 0;
        blocks = 0;

        counting = true;
        const enum varve_status status = round(&dir);
        counting = false;

        tmpdir_remove(&dir);
        ck_assert_int_eq(blocks, 0);
        if (asked < fail_at) {
            ck_ok(status);
            ck_assert_uint_gt(fail_at, 5); /* with fewer, the allocator is not really replaced */
            break;
        }
        ck_status(status, VARVE_NO_MEMORY);
    }
}

/* Writes ever larger frames, so that the writer's buffer has to grow. */
static enum varve_status wal_write(const char *path)
{
    static const uint8_t batch[3000];
    struct wal_writer writer = {0};
    enum varve_status status = wal_writer_open(&writer, env_posix(), path, FILE_ID, /* now_ms */ 0,
                                               /* zero_step_bytes */ 8192, FORMAT_VERSION);
    if (status != VARVE_OK)
        return status;
    for (uint64_t i = 1; i < 5 && status == VARVE_OK; i++) {
        status = wal_writer_begin(&writer, i, (struct commit_time){.wall_ms = 1});
        if (status == VARVE_OK)
            status = wal_writer_add(&writer, varve_slice_of(batch, i * 700));
        if (status == VARVE_OK)
            status = wal_writer_commit(&writer);
    }
    must(!writer.damaged);
    wal_writer_close(&writer);
    return status;
}

static enum varve_status write_and_replay_wal(const struct tmpdir *dir)
{
    const char *path = tmpdir_path(dir, "000001.wal");
    struct wal_reader reader;
    struct wal_frame frame;
    struct wal_tail tail;
    enum varve_status status = wal_write(path);
    if (status != VARVE_OK)
        return status;
    status = wal_reader_open(&reader, env_posix(), path, FILE_ID, NOT_SEALED, NULL);
    while (status == VARVE_OK)
        status = wal_reader_next(&reader, &frame);
    if (status == VARVE_END)
        status = wal_reader_classify_tail(&reader, &tail);
    wal_reader_close(&reader);
    return status;
}

/* With `partitioned`, each entry gets a block, which makes the index large enough for that. */
static enum varve_status table_write(const char *path, enum compression compression,
                                     bool partitioned, uint64_t *ret_file_bytes)
{
    const struct sstable_writer_options options = {.file_id = FILE_ID,
                                                   .block_bytes = partitioned ? 1 : 300,
                                                   .restart_interval = 4,
                                                   .bloom_bits_per_key = 10,
                                                   .compression = compression};
    struct sstable_writer *writer = NULL;
    struct sstable_properties properties = {0};
    enum { USER_KEY_BYTES = 12 };
    uint8_t key[USER_KEY_BYTES + ENTRY_TAG_BYTES] = {0};
    enum varve_status status = sstable_writer_new(env_posix(), path, &options, &writer);
    for (unsigned i = 0; i < 300 && status == VARVE_OK; i++) {
        snprintf((char *)key, USER_KEY_BYTES, "key/%06u", i);
        fixed64_encode(key + USER_KEY_BYTES, entry_tag(1, ENTRY_PUT));
        status = sstable_writer_add(writer, varve_slice_of(key, sizeof key),
                                    &(struct put){.value = varve_slice_str("value")});
    }
    if (status == VARVE_OK)
        status = sstable_writer_finish(writer, &properties, ret_file_bytes);
    sstable_properties_deinit(&properties);
    sstable_writer_free(writer);
    return status;
}

static const struct table_kind {
    const char *name;
    enum compression compression;
    bool is_partitioned;
} table_kinds[] = {
    {"uncompressed", COMPRESSION_NONE},
    {"lz4", COMPRESSION_LZ4},
    {"zstd", COMPRESSION_ZSTD},
    {"partitioned", COMPRESSION_NONE, .is_partitioned = true},
};
static const struct table_kind *table_kind; /* the one that write_and_scan_table uses */

static enum varve_status write_and_scan_table(const struct tmpdir *dir)
{
    const enum compression compression = table_kind->compression;
    const bool partitioned = table_kind->is_partitioned;
    const char *path = tmpdir_path(dir, "000001.sst");
    uint64_t file_bytes = 0;
    struct support_fetcher fetcher;
    struct sstable_reader *reader = NULL;
    struct entry_iterator *it = NULL;
    support_fetcher_init(&fetcher);
    enum varve_status status = table_write(path, compression, partitioned, &file_bytes);
    if (status == VARVE_OK)
        status = sstable_reader_open_within(env_posix(), path, FILE_ID, file_bytes, NO_ROOM,
                                            &reader, NULL);
    must(status != VARVE_OK || (sstable_reader_partitions(reader) != NULL) == partitioned);
    if (status == VARVE_OK)
        status = sstable_reader_verify_map(reader, NULL);
    if (status == VARVE_OK)
        status = sstable_reader_load_filter(reader, /* may_wait */ true, NULL);
    if (status == VARVE_OK)
        status = sstable_iterator_new(reader, &fetcher.base, /* fill */ true, &it);
    if (status == VARVE_OK) {
        for (it->ops->seek_first(it); it->valid;)
            it->ops->next(it);
        status = it->status;
    }
    entry_iterator_free(it);
    sstable_reader_free(reader);
    return status;
}

static enum varve_status ignore_edit(void *context, const struct manifest_edit *edit)
{
    return VARVE_OK;
}

static enum varve_status write_and_read_manifest(const struct tmpdir *dir)
{
    /* Internal keys, each with a tag of eight zeros. */
    static uint8_t smallest[] = "a\0\0\0\0\0\0\0", largest[] = "b\0\0\0\0\0\0\0";
    const struct manifest_table table = {.file_id = 1,
                                         .smallest = {smallest, sizeof smallest, sizeof smallest},
                                         .largest = {largest, sizeof largest, sizeof largest}};
    const char *path = tmpdir_path(dir, "manifest-000001");
    struct manifest_writer writer = {0};
    struct manifest_edit edit = {0};
    uint64_t bad_offset = 0;
    bool valid_follows = false;
    enum varve_status status =
        manifest_writer_create(&writer, env_posix(), path, FILE_ID, FORMAT_VERSION);
    for (uint64_t i = 1; i < 6 && status == VARVE_OK; i++) {
        status = manifest_edit_add_table(&edit, &table);
        if (status == VARVE_OK)
            status = manifest_edit_remove_table(&edit, /* level */ 1, i);
        if (status == VARVE_OK)
            status = manifest_edit_add_sealed(&edit, i, 4096);
        if (status == VARVE_OK)
            status = manifest_writer_append(&writer, &edit, /* sync */ false);
        must(!writer.failed);
    }
    manifest_edit_deinit(&edit);
    manifest_writer_close(&writer);
    if (status != VARVE_OK)
        return status;
    return manifest_read(env_posix(), path, FILE_ID, ignore_edit, NULL, &bad_offset, &valid_follows,
                         NULL);
}

TEST(wal_reports_any_failed_allocation_and_leaks_nothing)
{
    expect_each_failed_allocation_is_reported(write_and_replay_wal);
}

TEST_EACH(table_reports_any_failed_allocation_and_leaks_nothing, kind, table_kinds)
{
    table_kind = kind;

    expect_each_failed_allocation_is_reported(write_and_scan_table);
}

TEST(manifest_reports_any_failed_allocation_and_leaks_nothing)
{
    expect_each_failed_allocation_is_reported(write_and_read_manifest);
}
