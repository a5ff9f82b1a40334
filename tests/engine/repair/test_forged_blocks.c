/*
 * A client may store any bytes, also some that look like a data block. A repair searches a damaged
 * table for blocks, and must not turn such a value into keys. The client knows everything but the
 * table's salt.
 */
#include "base/crc32c.h"
#include "engine/repair/repair.h"
#include "format/block.h"
#include "format/compress.h"
#include "format/sstable.h"
#include "format/version.h"
#include "must.h"
#include "recovery_rig.h"
#include "suite.h"

enum forger {
    FORGER_WITHOUT_SALT,
    FORGER_WITH_ZERO,
    FORGER_WITH_WRONG_SALT,
    FORGER_WITH_THE_SALT, /* succeeds, which shows that the forgery lacks nothing else */
    FORGERS
};

/* Each harm includes those before it. */
enum harm { HARM_BLOCK, HARM_MANIFEST, HARM_HEADER, HARM_FOOTER, HARMS };

/* A stored block with the key root/role, whose value has `value_bytes`. Its checksum is still 0. */
static void forgery_make(struct buf *out, size_t value_bytes)
{
    static const uint8_t put[10000] = {0, 'f', 'o', 'r', 'g', 'e', 'd'};
    struct block_builder builder;
    struct buf key = {0};
    struct varve_slice block = {0};
    block_builder_init(&builder, 16);
    must_ok(buf_assign(&key, varve_slice_str("root/role")));
    must_ok(buf_append_fixed64(&key, entry_tag(1, ENTRY_PUT)));
    must_ok(block_builder_add(&builder, buf_slice(&key),
                              varve_slice_of(put, PUT_FLAGS_BYTES + value_bytes)));
    must_ok(block_builder_finish(&builder, &block));

    must_ok(buf_assign(out, block));
    must_ok(buf_append_zeros(out, SSTABLE_BLOCK_TRAILER_BYTES));
    block_builder_deinit(&builder);
    buf_deinit(&key);
}

static uint32_t checksum_guess(enum forger forger, struct sstable_identity identity,
                               uint64_t offset, struct varve_slice covered)
{
    if (forger == FORGER_WITHOUT_SALT) {
        const uint64_t place[] = {identity.file_id, offset};
        return crc32c_extend(crc32c_extend(0, place, sizeof place), covered.data, covered.size);
    }
    if (forger == FORGER_WITH_ZERO)
        identity.salt = 0;
    if (forger == FORGER_WITH_WRONG_SALT)
        identity.salt++;
    return sstable_block_crc(identity, offset, covered.data, covered.size);
}

static size_t offset_of(const struct buf *table, struct varve_slice part)
{
    size_t offset = 0;
    while (memcmp(table->data + offset, part.data, part.size) != 0)
        must(++offset + part.size <= table->size);
    return offset;
}

/* Gives the forgery in the table its checksum. That also damages the real block around it. */
static void forgery_seal(struct buf *table, struct varve_slice forgery, enum forger forger)
{
    struct sstable_identity identity;
    must(sstable_header_decode(buf_slice(table), &identity));
    const size_t offset = offset_of(table, forgery);

    const struct varve_slice covered =
        varve_slice_of(forgery.data, forgery.size - sizeof(uint32_t));
    fixed32_encode(table->data + offset + covered.size,
                   crc32c_mask(checksum_guess(forger, identity, offset, covered)));
}

static void store_make(struct fixture *f, struct varve_slice forgery)
{
    fixture_open_new_store(f);
    fixture_close(f);
    f->options.compression = f->options.compression_bottom = VARVE_COMPRESSION_NONE;
    fixture_open(f);

    rig_put(f->db, "a", "1", VARVE_SYNC_ON);
    must_ok(varve_put(f->db, varve_slice_str("guest/x"), forgery, VARVE_SYNC_ON, NULL));
    rig_put(f->db, "z", "1", VARVE_SYNC_ON);
    rig_compact_fully(f->db);
    fixture_close(f);
}

TEST_LOOP(a_value_does_not_become_keys, 0, FORGERS *HARMS)
{
    const enum forger forger = (enum forger)(_i / HARMS);
    const enum harm harm = (enum harm)(_i % HARMS);
    struct fixture f;
    struct buf forgery = {0};
    struct found_files table = {0}, manifest = {0};
    forgery_make(&forgery, strlen("forged"));
    store_make(&f, buf_slice(&forgery));

    ck_assert_uint_eq(find_files(&f, RIG_STORE, ".sst", &table), 1);
    ck_assert_uint_eq(find_files(&f, RIG_STORE, "manifest", &manifest), 1);
    forgery_seal(&table.content, buf_slice(&forgery), forger);
    if (harm >= HARM_MANIFEST)
        must_ok(env_remove(f.env, manifest.path));
    if (harm >= HARM_HEADER)
        table.content.data[0]++;
    if (harm >= HARM_FOOTER)
        table.content.data[table.content.size - 1]++;
    fixture_write_file(&f, table.path, table.content.data, table.content.size);

    const struct repair_options options = {.mode = REPAIR_ACCEPT_LOSS};
    struct repair_result result;
    ck_ok(store_repair(f.env, RIG_STORE, &options, &result, NULL));
    ck_assert_uint_gt(result.losses, 0);

    /* With the manifest, the header and the footer, the salt is lost too. */
    const bool succeeds = forger == FORGER_WITH_THE_SALT && harm != HARM_FOOTER;
    fixture_open(&f);
    rig_expect_value(f.db, "root/role", succeeds ? "forged" : NULL);

    buf_deinit(&forgery);
    buf_deinit(&table.content);
    buf_deinit(&manifest.content);
    fixture_deinit(&f);
}

/* The writer itself gives a large value a valid checksum. Only its prefix is damaged here. */
TEST(a_value_block_does_not_pass_for_a_data_block)
{
    struct fixture f;
    struct buf forgery = {0};
    struct found_files table = {0};
    forgery_make(&forgery, 9000);
    forgery.size -= SSTABLE_BLOCK_TRAILER_BYTES;
    store_make(&f, buf_slice(&forgery));

    ck_assert_uint_eq(find_files(&f, RIG_STORE, ".sst", &table), 1);
    table.content.data[offset_of(&table.content, buf_slice(&forgery)) - 1]++;
    fixture_write_file(&f, table.path, table.content.data, table.content.size);

    const struct repair_options options = {.mode = REPAIR_LOSSLESS};
    struct repair_result result;
    ck_ok(store_repair(f.env, RIG_STORE, &options, &result, NULL));
    ck_assert_uint_eq(result.losses, 0);
    fixture_open(&f);
    rig_expect_absent(f.db, "root/role");
    rig_expect_value(f.db, "z", "1");

    buf_deinit(&forgery);
    buf_deinit(&table.content);
    fixture_deinit(&f);
}

/* Replaces what follows the data blocks by what a value there could hold: the end of a table with
 * another salt, and perhaps of another version. */
static void end_forge(struct buf *table, bool is_other_version)
{
    uint8_t bytes[SSTABLE_FOOTER_BYTES];
    struct sstable_footer footer = {0};
    must_ok(sstable_footer_decode(table->data + table->size - sizeof bytes, table->size, &footer));
    footer.identity.salt++;

    const struct block_handle parts[] = {footer.filter, footer.index, footer.properties};
    for (size_t i = 0; i < ARRAY_COUNT(parts); i++) {
        uint8_t *block = table->data + parts[i].offset;
        const uint32_t crc =
            sstable_block_crc(footer.identity, parts[i].offset, block, parts[i].size + 1);
        fixed32_encode(block + parts[i].size + 1, crc32c_mask(crc));
    }

    sstable_footer_encode(bytes, &footer);
    if (is_other_version) {
        fixed32_encode(bytes + 56, FORMAT_VERSION + 1);
        fixed32_encode(bytes + 84, crc32c_mask(crc32c_extend(0, bytes, 84)));
    }
    memcpy(table->data + table->size - sizeof bytes, bytes, sizeof bytes);
}

/* The header shows that the file is neither a table of another store, nor of a newer version. */
TEST_LOOP(a_forged_end_does_not_cost_the_intact_blocks, 0, 4)
{
    struct fixture f;
    struct found_files table = {0};
    store_make(&f, varve_slice_str("1"));
    ck_assert_uint_eq(find_files(&f, RIG_STORE, ".sst", &table), 1);
    end_forge(&table.content, _i % 2);
    fixture_write_file(&f, table.path, table.content.data, table.content.size);

    if (_i / 2 == 0) {
        const struct repair_options options = {.mode = REPAIR_LOSSLESS};
        struct repair_result result;
        ck_ok(store_repair(f.env, RIG_STORE, &options, &result, NULL));
        fixture_open(&f);
    } else {
        f.options.recovery_mode = VARVE_RECOVERY_MISSING_TABLES;
        fixture_open(&f);
        ck_assert(status_is_damage(
            varve_get(f.db, varve_slice_str("a"), NULL, &(struct varve_value){0})));
        rig_run_jobs(f.db);
        ck_ok(varve_discard_damaged(f.db, true, NULL, NULL));
    }
    rig_expect_value(f.db, "a", "1");
    rig_expect_value(f.db, "z", "1");

    buf_deinit(&table.content);
    fixture_deinit(&f);
}
