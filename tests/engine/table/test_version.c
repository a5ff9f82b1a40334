/* Versions: which edits they accept, how long tables are referenced, and which tables a lookup
 * searches. */
#include <stdlib.h>

#include "engine/table/version.h"
#include "suite.h"

#define ENTRIES_PER_TABLE 7u
#define OLDEST_SEQUENCE 1u /* of each table */
#define NEWEST_SEQUENCE 9u
#define BYTES_OF_TABLE(file_id) (100 * (file_id))

/* The tables whose files may be removed, because no version has them any more. */
struct drops {
    struct table_owner owner;
    uint64_t ids[8];
    size_t count;
};

static void note_drop(struct table_owner *owner, uint64_t file_id)
{
    struct drops *drops = (struct drops *)owner;
    drops->ids[drops->count++] = file_id;
}

static void set_key(struct buf *buf, const char *user_key, uint64_t sequence)
{
    ck_assert_int_eq(buf_append_slice(buf, varve_slice_str(user_key)), VARVE_OK);
    ck_assert_int_eq(buf_append_fixed64(buf, entry_tag(sequence, ENTRY_PUT)), VARVE_OK);
}

struct table_place {
    uint32_t level;
    uint64_t run, file;
    const char *from, *to;
};

static void add_table(struct manifest_edit *edit, struct table_place place)
{
    struct manifest_table table = {.level = place.level,
                                   .run_id = place.run,
                                   .file_id = place.file,
                                   .file_bytes = BYTES_OF_TABLE(place.file),
                                   .entry_count = ENTRIES_PER_TABLE,
                                   .sequence_min = OLDEST_SEQUENCE,
                                   .sequence_max = NEWEST_SEQUENCE};
    set_key(&table.smallest, place.from, NEWEST_SEQUENCE);
    set_key(&table.largest, place.to, OLDEST_SEQUENCE);
    ck_ok(manifest_edit_add_table(edit, &table));
    manifest_table_deinit(&table);
}

static void remove_table(struct manifest_edit *edit, struct table_place place)
{
    ck_ok(manifest_edit_remove_table(edit, place.level, place.file));
}

/* Returns the new version, and empties the edit. */
static struct version *apply(struct version *base, struct manifest_edit *edit, struct drops *drops)
{
    struct version *version = NULL;
    struct varve_error error = {0};
    ck_assert_msg(version_apply(base, edit, &drops->owner, &version, &error) == VARVE_OK, "%s",
                  error.text);
    manifest_edit_deinit(edit);
    *edit = (struct manifest_edit){0};
    return version;
}

static struct version *version_of(const struct table_place *tables, size_t count,
                                  struct drops *drops)
{
    struct version *empty = NULL;
    struct manifest_edit edit = {0};
    *drops = (struct drops){.owner.dropped = note_drop};
    ck_ok(version_new_empty(&empty));
    for (size_t i = 0; i < count; i++)
        add_table(&edit, tables[i]);
    struct version *version = apply(empty, &edit, drops);
    version_unref(empty);
    return version;
}

/* The sample version has two runs of one table in level 0, and one run of three in level 1. */
static const struct table_place level0_newer = {.level = 0, .run = 5, .file = 3, "c", "x"},
                                level0_older = {.level = 0, .run = 4, .file = 2, "a", "z"},
                                level1_b_to_d = {.level = 1, .run = 2, .file = 11, "b", "d"},
                                level1_f_to_k = {.level = 1, .run = 2, .file = 12, "f", "k"},
                                level1_m_to_p = {.level = 1, .run = 2, .file = 13, "m", "p"};
#define SAMPLE_TABLES 5u

static struct version *make_sample_version(struct drops *drops)
{
    const struct table_place tables[SAMPLE_TABLES] = {level1_m_to_p, level0_older, level1_b_to_d,
                                                      level0_newer, level1_f_to_k};
    return version_of(tables, SAMPLE_TABLES, drops);
}

TEST(version_sorts_runs_newest_first_and_the_tables_of_a_run_by_key)
{
    static const struct table_place unsorted[] = {
        {.level = 1, .run = 2, .file = 13, "m", "p"}, {.level = 0, .run = 4, .file = 2, "a", "z"},
        {.level = 1, .run = 2, .file = 11, "b", "d"}, {.level = 0, .run = 5, .file = 3, "c", "x"},
        {.level = 1, .run = 2, .file = 12, "f", "k"},
    };
    struct drops drops;

    struct version *version = version_of(unsorted, COUNT_OF(unsorted), &drops);

    const struct level *level0 = &version->levels[0], *level1 = &version->levels[1];
    ck_assert_uint_eq(level0->run_count, 2);
    ck_assert_uint_eq(level0->runs[0].id, 5);
    ck_assert_uint_eq(level0->runs[0].tables[0]->meta.file_id, 3);
    ck_assert_uint_eq(level0->runs[1].id, 4);
    ck_assert_uint_eq(level1->run_count, 1);
    ck_assert_uint_eq(level1->runs[0].table_count, 3);
    for (size_t i = 0; i < 3; i++)
        ck_assert_uint_eq(level1->runs[0].tables[i]->meta.file_id, 11 + i);
    ck_assert_uint_eq(version->levels[2].run_count, 0);
    ck_assert_uint_eq(version_level_bytes(version, 0), BYTES_OF_TABLE(2) + BYTES_OF_TABLE(3));
    ck_assert_uint_eq(version_level_bytes(version, 1),
                      BYTES_OF_TABLE(11) + BYTES_OF_TABLE(12) + BYTES_OF_TABLE(13));
    ck_assert_uint_eq(version_level_bytes(version, VARVE_LEVELS_MAX - 1), 0);
    version_unref(version);
    ck_assert_uint_eq(drops.count, 0); /* no table was obsolete, so no file may be removed */
}

/* A reader may still use the old version. `drops` lists the files that may be removed. */
TEST(obsolete_table_is_dropped_with_the_last_reference_to_its_version)
{
    const struct table_place output = {.level = 1, .run = level1_b_to_d.run, .file = 21, "a", "e"};
    struct drops drops;
    struct manifest_edit compaction = {0};
    struct version *old = make_sample_version(&drops);
    remove_table(&compaction, level0_older);
    remove_table(&compaction, level1_b_to_d);
    add_table(&compaction, output);
    struct version *next = apply(old, &compaction, &drops);
    ck_assert_uint_eq(next->levels[0].run_count, old->levels[0].run_count - 1);
    ck_assert_uint_eq(next->levels[1].runs[0].tables[0]->meta.file_id, output.file);
    ck_assert_ptr_eq(next->levels[1].runs[0].tables[1], version_find(old, level1_f_to_k.file));

    /* Of the two removed tables, only one is marked. The file of the other must stay. */
    struct table *marked = version_find(old, level0_older.file);
    ck_assert(!marked->obsolete);
    marked->obsolete = true;

    version_ref(old);
    version_unref(old);
    ck_assert_uint_eq(drops.count, 0);
    version_unref(old);
    ck_assert_uint_eq(drops.count, 1);
    ck_assert_uint_eq(drops.ids[0], level0_older.file);
    version_unref(next);
    ck_assert_uint_eq(drops.count, 1);
    version_unref(NULL); /* is allowed */
}

/* So the cost of an edit depends only on the runs that it changes. */
TEST(new_version_shares_the_unchanged_runs_with_the_old_one)
{
    const uint64_t unknown_file = 14;
    struct drops drops;
    struct manifest_edit flush = {0};
    struct version *old = make_sample_version(&drops);
    add_table(&flush,
              (struct table_place){.level = 0, .run = level0_newer.run + 1, .file = 30, "a", "z"});

    struct version *next = apply(old, &flush, &drops);

    /* The new run comes first in level 0, so the others are one place further on. */
    ck_assert_uint_eq(next->levels[0].run_count, old->levels[0].run_count + 1);
    ck_assert_ptr_eq(next->levels[0].runs[1].tables, old->levels[0].runs[0].tables);
    ck_assert_ptr_eq(next->levels[1].runs[0].tables, old->levels[1].runs[0].tables);
    ck_assert_ptr_eq(version_find(next, level1_f_to_k.file), old->levels[1].runs[0].tables[1]);
    ck_assert_ptr_null(version_find(next, unknown_file));
    version_unref(old);
    version_unref(next);
}

TEST(one_edit_can_move_a_table_to_another_level)
{
    const struct table_place in_level2 = {
        .level = 2, .run = 1, .file = level1_m_to_p.file, "m", "p"};
    struct drops drops;
    struct manifest_edit move = {0};
    struct version *old = make_sample_version(&drops);
    remove_table(&move, level1_m_to_p);
    add_table(&move, in_level2);

    struct version *next = apply(old, &move, &drops);

    ck_assert_uint_eq(next->levels[1].runs[0].table_count, old->levels[1].runs[0].table_count - 1);
    ck_assert_uint_eq(next->levels[2].runs[0].tables[0]->meta.file_id, in_level2.file);
    ck_assert_uint_eq(next->levels[2].runs[0].tables[0]->meta.level, in_level2.level);
    version_unref(old);
    version_unref(next);
}

/* Edits of the sample version. Each list ends at the file id 0. */
static const struct invalid_edit {
    const char *name;
    struct table_place removes[3], adds[3];
} invalid_edits[] = {
    {"removes from the wrong level", .removes = {{.level = 1, .file = 2}}},
    {"removes from no valid level", .removes = {{.level = VARVE_LEVELS_MAX, .file = 2}}},
    {"removes twice", .removes = {{.level = 0, .file = 2}, {.level = 0, .file = 2}}},
    {"adds a file that level 1 has", .adds = {{.level = 3, .run = 1, .file = 12, "a", "b"}}},
    {"adds twice", .adds = {{.level = 3, .run = 1, .file = 30, "a", "b"},
                            {.level = 3, .run = 2, .file = 30, "a", "b"}}},
    {"adds to no valid level",
     .adds = {{.level = VARVE_LEVELS_MAX, .run = 1, .file = 30, "a", "b"}}},
    {"keys in the wrong order", .adds = {{.level = 3, .run = 1, .file = 30, "b", "a"}}},
    {"empty smallest key", .adds = {{.level = 3, .run = 1, .file = 30, "", "a"}}},
    {"shares a key within its run", .adds = {{.level = 1, .run = 2, .file = 30, "d", "e"}}},
    {"overlaps all of its run", .adds = {{.level = 1, .run = 2, .file = 30, "a", "z"}}},
    {"lies within a table of its run", .adds = {{.level = 1, .run = 2, .file = 30, "ff", "g"}}},
};

/* Edits are read from the manifest, so a damaged one must not lead to an inconsistent version. */
TEST_EACH(invalid_edit_is_rejected_with_a_message, invalid, invalid_edits)
{
    struct drops drops;
    struct manifest_edit edit = {0};
    struct varve_error error = {0};
    struct version *base = make_sample_version(&drops), *next = NULL;
    for (const struct table_place *table = invalid->removes; table->file != 0; table++)
        remove_table(&edit, *table);
    for (const struct table_place *table = invalid->adds; table->file != 0; table++)
        add_table(&edit, *table);

    ck_status(version_apply(base, &edit, NULL, &next, &error), VARVE_CORRUPT);

    ck_assert_ptr_null(next);
    ck_status(error.status, VARVE_CORRUPT);
    ck_assert_str_ne(error.text, "");
    ck_status(version_apply(base, &edit, NULL, &next, NULL), VARVE_CORRUPT); /* without `error` */
    manifest_edit_deinit(&edit);
    version_unref(base);
}

TEST(tables_of_one_level_may_overlap_if_they_are_in_different_runs)
{
    const struct table_place overlapping = {
        .level = 1, .run = level1_b_to_d.run + 1, .file = 30, "a", "z"};
    struct drops drops;
    struct manifest_edit edit = {0};
    struct version *old = make_sample_version(&drops);
    add_table(&edit, overlapping);

    struct version *next = apply(old, &edit, &drops);

    ck_assert_uint_eq(next->levels[1].run_count, old->levels[1].run_count + 1);
    ck_assert_uint_eq(next->levels[1].runs[0].id, overlapping.run);
    version_unref(next);
    version_unref(old);
}

/* A new manifest begins with such an edit. */
TEST(edit_that_describes_a_version_rebuilds_it_from_an_empty_one)
{
    struct drops drops;
    struct version *original = make_sample_version(&drops), *empty = NULL;
    struct manifest_edit edit = {0};
    ck_ok(version_new_empty(&empty));

    ck_ok(version_to_edit(original, &edit));
    ck_assert_uint_eq(edit.added_count, SAMPLE_TABLES);
    struct version *copy = apply(empty, &edit, &drops);

    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++) {
        ck_assert_uint_eq(copy->levels[l].run_count, original->levels[l].run_count);
        for (size_t r = 0; r < copy->levels[l].run_count; r++) {
            const struct run *a = &copy->levels[l].runs[r], *b = &original->levels[l].runs[r];
            ck_assert_uint_eq(a->id, b->id);
            ck_assert_uint_eq(a->table_count, b->table_count);
            for (size_t t = 0; t < a->table_count; t++) {
                ck_assert_uint_eq(a->tables[t]->meta.file_id, b->tables[t]->meta.file_id);
                ck_assert_uint_eq(a->tables[t]->meta.entry_count, ENTRIES_PER_TABLE);
                ck_slice_eq(table_largest(a->tables[t]), table_largest(b->tables[t]));
            }
        }
    }
    version_unref(copy);
    version_unref(empty);
    version_unref(original);
}

TEST(run_finds_the_table_whose_range_includes_a_key)
{
    const uint64_t none = 0, b_to_d = level1_b_to_d.file, f_to_k = level1_f_to_k.file,
                   m_to_p = level1_m_to_p.file;
    const struct {
        const char *key;
        uint64_t file;
    } cases[] = {{"a", none},  {"b", b_to_d}, {"c", b_to_d}, {"d", b_to_d},
                 {"da", none}, {"e", none},   {"f", f_to_k}, {"k", f_to_k},
                 {"l", none},  {"m", m_to_p}, {"p", m_to_p}, {"q", none}};
    struct drops drops;
    struct version *version = make_sample_version(&drops);
    const struct run *run = &version->levels[1].runs[0]; /* has those three tables */

    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        const struct table *table = run_find(run, varve_slice_str(cases[i].key));
        ck_assert_msg((table != NULL ? table->meta.file_id : none) == cases[i].file,
                      "wrong table for %s", cases[i].key);
    }
    version_unref(version);
}

static size_t lower_bound(const struct run *run, const char *key, uint64_t sequence)
{
    struct buf target = {0};
    set_key(&target, key, sequence);
    const size_t index = run_lower_bound(run, buf_slice(&target));
    buf_deinit(&target);
    return index;
}

/* Entries of one key sort newest first, and each table here ends with OLDEST_SEQUENCE. So a target
 * with the same key and a still older sequence lies behind the table. */
TEST(lower_bound_of_a_run_is_the_first_table_that_does_not_end_before_the_target)
{
    enum { B_TO_D, F_TO_K, M_TO_P, END }; /* the run's tables, by their keys */
    const uint64_t any_sequence = 5;
    struct drops drops;
    struct version *version = make_sample_version(&drops);
    const struct run *run = &version->levels[1].runs[0];

    ck_assert_uint_eq(lower_bound(run, "a", any_sequence), B_TO_D);
    ck_assert_uint_eq(lower_bound(run, "d", OLDEST_SEQUENCE), B_TO_D);
    ck_assert_uint_eq(lower_bound(run, "d", OLDEST_SEQUENCE - 1), F_TO_K);
    ck_assert_uint_eq(lower_bound(run, "e", any_sequence), F_TO_K);
    ck_assert_uint_eq(lower_bound(run, "p", OLDEST_SEQUENCE), M_TO_P);
    ck_assert_uint_eq(lower_bound(run, "p", OLDEST_SEQUENCE - 1), END);
    version_unref(version);
}
