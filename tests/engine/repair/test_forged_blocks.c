/*
 * A client may store any bytes, also some that look like a data block. A repair searches a damaged
 * table for blocks, and must not turn such a value into keys. The client knows everything but the
 * table's salt.
 */
#include "base/crc32c.h"
#include "engine/repair/repair.h"
#include "format/block.h"
#include "format/compress.h"
#include "format/format_version.h"
#include "format/sstable.h"
#include "must.h"
#include "recovery_rig.h"
#include "suite.h"

enum forger {
    FORGER_WITHOUT_SALT,
    FORGER_WITH_ZERO,
    FORGER_WITH_WRONG_SALT,
    FORGER_WITH_THE_SALT, /* succeeds, which shows that the forgery lacks nothing else */
};

/* What is damaged beside the block. Each of these includes those before it. */
enum lost_part { LOST_BLOCK, LOST_MANIFEST, LOST_HEADER, LOST_FOOTER };

/* A stored block with the key root/role, whose value has `value_bytes`. Its checksum is still 0. */
static void forge_block_with_key_root_role(struct buf *out, size_t value_bytes)
{
    static const uint8_t put[10000] = {0, 'f', 'o', 'r', 'g', 'e', 'd'};
    struct block_builder builder;
    struct buf key = {0};
    struct varve_slice block = {0};
    const size_t restart_interval = 16;
    block_builder_init(&builder, restart_interval);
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
static void write_guessed_checksum(struct buf *table, struct varve_slice forgery,
                                   enum forger forger)
{
    struct sstable_identity identity;
    must(sstable_header_decode(buf_slice(table), &identity));
    const size_t offset = offset_of(table, forgery);

    const struct varve_slice covered =
        varve_slice_of(forgery.data, forgery.size - sizeof(uint32_t));
    fixed32_encode(table->data + offset + covered.size,
                   crc32c_mask(checksum_guess(forger, identity, offset, covered)));
}

/* Leaves a closed store with one table: a=1, z=1, and between them a guest's key with this value.
 */
static void create_table_with_a_and_z_and_value(struct fixture *f, struct varve_slice forgery)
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

static const struct attack {
    const char *name;
    enum forger forger;
    enum lost_part lost;
} attacks[] = {
    {"no salt, block damaged", FORGER_WITHOUT_SALT, LOST_BLOCK},
    {"no salt, manifest lost too", FORGER_WITHOUT_SALT, LOST_MANIFEST},
    {"no salt, header lost too", FORGER_WITHOUT_SALT, LOST_HEADER},
    {"no salt, footer lost too", FORGER_WITHOUT_SALT, LOST_FOOTER},
    {"salt 0, block damaged", FORGER_WITH_ZERO, LOST_BLOCK},
    {"salt 0, manifest lost too", FORGER_WITH_ZERO, LOST_MANIFEST},
    {"salt 0, header lost too", FORGER_WITH_ZERO, LOST_HEADER},
    {"salt 0, footer lost too", FORGER_WITH_ZERO, LOST_FOOTER},
    {"wrong salt, block damaged", FORGER_WITH_WRONG_SALT, LOST_BLOCK},
    {"wrong salt, manifest lost too", FORGER_WITH_WRONG_SALT, LOST_MANIFEST},
    {"wrong salt, header lost too", FORGER_WITH_WRONG_SALT, LOST_HEADER},
    {"wrong salt, footer lost too", FORGER_WITH_WRONG_SALT, LOST_FOOTER},
    {"right salt, block damaged", FORGER_WITH_THE_SALT, LOST_BLOCK},
    {"right salt, manifest lost too", FORGER_WITH_THE_SALT, LOST_MANIFEST},
    {"right salt, header lost too", FORGER_WITH_THE_SALT, LOST_HEADER},
    {"right salt, footer lost too", FORGER_WITH_THE_SALT, LOST_FOOTER},
};

/* A repair searches a damaged table for blocks, and a client's value may look like one. Only the
 * table's secret salt, which is part of each checksum, tells them apart. The manifest, the header
 * and the footer each have a copy of the salt. */
TEST_EACH(repair_takes_a_value_for_a_block_only_if_its_forger_knew_the_salt, attack, attacks)
{
    const struct repair_options options = {.mode = REPAIR_ACCEPT_LOSS};
    struct repair_result result;
    struct fixture f;
    struct buf forgery = {0};
    struct found_files table = {0}, manifest = {0};
    forge_block_with_key_root_role(&forgery, strlen("forged"));
    create_table_with_a_and_z_and_value(&f, buf_slice(&forgery));
    ck_assert_uint_eq(find_files(&f, RIG_STORE, ".sst", &table), 1);
    ck_assert_uint_eq(find_files(&f, RIG_STORE, "manifest", &manifest), 1);
    /* This also damages the real block around the forgery. */
    write_guessed_checksum(&table.content, buf_slice(&forgery), attack->forger);
    if (attack->lost >= LOST_MANIFEST)
        must_ok(env_remove(f.env, manifest.path));
    if (attack->lost >= LOST_HEADER)
        table.content.data[0]++;
    if (attack->lost >= LOST_FOOTER)
        table.content.data[table.content.size - 1]++;
    fixture_write_file(&f, table.path, table.content.data, table.content.size);

    ck_ok(store_repair(f.env, RIG_STORE, &options, &result, NULL));

    /* The forger with the salt succeeds, which shows that the others lack nothing else. But once
     * all three copies of the salt are lost, the repair accepts no block at all. */
    const bool succeeds = attack->forger == FORGER_WITH_THE_SALT && attack->lost != LOST_FOOTER;
    ck_assert_uint_gt(result.losses, 0);
    fixture_open(&f);
    rig_expect_value(f.db, "root/role", succeeds ? "forged" : NULL);
    buf_deinit(&forgery);
    buf_deinit(&table.content);
    buf_deinit(&manifest.content);
    fixture_deinit(&f);
}

/* A large value gets a block of its own, and the store itself gives that a valid checksum. When the
 * prefix that announces it is damaged, a flag in its trailer must still identify it as a value. */
TEST(large_value_that_looks_like_a_data_block_does_not_become_keys)
{
    const size_t large_bytes = 9000; /* from 4,096 on, a value has its own block */
    const struct repair_options options = {.mode = REPAIR_LOSSLESS};
    struct repair_result result;
    struct fixture f;
    struct buf forgery = {0};
    struct found_files table = {0};
    forge_block_with_key_root_role(&forgery, large_bytes);
    forgery.size -= SSTABLE_BLOCK_TRAILER_BYTES; /* the store adds a trailer */
    create_table_with_a_and_z_and_value(&f, buf_slice(&forgery));
    ck_assert_uint_eq(find_files(&f, RIG_STORE, ".sst", &table), 1);
    const size_t last_byte_of_prefix = offset_of(&table.content, buf_slice(&forgery)) - 1;
    table.content.data[last_byte_of_prefix]++;
    fixture_write_file(&f, table.path, table.content.data, table.content.size);

    ck_ok(store_repair(f.env, RIG_STORE, &options, &result, NULL));

    ck_assert_uint_eq(result.losses, 0);
    fixture_open(&f);
    rig_expect_absent(f.db, "root/role");
    rig_expect_value(f.db, "z", "1");
    buf_deinit(&forgery);
    buf_deinit(&table.content);
    fixture_deinit(&f);
}

static const struct forged_end {
    const char *name;
    bool claims_newer_version;
} forged_ends[] = {
    {"another salt", .claims_newer_version = false},
    {"another salt and a newer version", .claims_newer_version = true},
};

/* Replaces what follows the data blocks by what a value there could hold: the end of a table with
 * another salt, and perhaps of another version. */
static void forge_end_of_table(struct fixture *f, const struct forged_end *end)
{
    enum { FOOTER_VERSION = 56, FOOTER_CRC = 84 }; /* offsets, as in format/sstable.c */
    uint8_t bytes[SSTABLE_FOOTER_BYTES];
    struct sstable_footer footer = {0};
    struct found_files file = {0};
    ck_assert_uint_eq(find_files(f, RIG_STORE, ".sst", &file), 1);
    struct buf *table = &file.content;
    must_ok(sstable_footer_decode(table->data + table->size - sizeof bytes, table->size, &footer));
    footer.identity.salt++;

    const struct block_handle parts[] = {footer.filter, footer.index, footer.properties};
    for (size_t i = 0; i < ARRAY_COUNT(parts); i++) {
        uint8_t *block = table->data + parts[i].offset;
        const size_t covered = parts[i].size + 1; /* with the byte that names the compression */
        const uint32_t crc = sstable_block_crc(footer.identity, parts[i].offset, block, covered);
        fixed32_encode(block + covered, crc32c_mask(crc));
    }

    sstable_footer_encode(bytes, &footer);
    if (end->claims_newer_version) {
        fixed32_encode(bytes + FOOTER_VERSION, FORMAT_VERSION + 1);
        fixed32_encode(bytes + FOOTER_CRC, crc32c_mask(crc32c_extend(0, bytes, FOOTER_CRC)));
    }
    memcpy(table->data + table->size - sizeof bytes, bytes, sizeof bytes);
    fixture_write_file(f, file.path, table->data, table->size);
    buf_deinit(table);
}

/* A truncated table may end with a client's value that imitates the footer of a foreign table. The
 * header shows that the file is neither a table of another store, nor of a newer version. */
TEST_EACH(repair_keeps_the_intact_blocks_of_a_table_with_a_forged_end, end, forged_ends)
{
    const struct repair_options options = {.mode = REPAIR_LOSSLESS};
    struct repair_result result;
    struct fixture f;
    create_table_with_a_and_z_and_value(&f, varve_slice_str("1"));
    forge_end_of_table(&f, end);

    ck_ok(store_repair(f.env, RIG_STORE, &options, &result, NULL));

    fixture_open(&f);
    rig_expect_value(f.db, "a", "1");
    rig_expect_value(f.db, "z", "1");
    fixture_deinit(&f);
}

/* A truncated table may end with a client's value that imitates the footer of a foreign table. The
 * header shows that the file is neither a table of another store, nor of a newer version. */
TEST_EACH(discarding_keeps_the_intact_blocks_of_a_table_with_a_forged_end, end, forged_ends)
{
    const bool accept_data_loss = true;
    struct fixture f;
    struct varve_value value = {0};
    create_table_with_a_and_z_and_value(&f, varve_slice_str("1"));
    forge_end_of_table(&f, end);
    f.options.recovery_mode = VARVE_RECOVERY_MISSING_TABLES;
    fixture_open(&f);
    ck_assert(status_is_damage(varve_get(f.db, varve_slice_str("a"), NULL, &value)));
    rig_run_jobs(f.db); /* they check the table */

    ck_ok(varve_discard_damaged(f.db, accept_data_loss, NULL, NULL));

    rig_expect_value(f.db, "a", "1");
    rig_expect_value(f.db, "z", "1");
    fixture_deinit(&f);
}
