/* Fuzz target: the content of LIVE without its checksum, and the list of its range tombstones. */
#include "base/coding.h"
#include "base/crc32c.h"
#include "engine/range_del/tombstone_list.h"
#include "format/live_list.h"
#include "format/range_tombstone.h"
#include "fuzz.h"
#include "must.h"

bool fuzz_seed(unsigned which, struct buf *out)
{
    static const uint8_t tables[16] = {5, [8] = 9}; /* two file ids */
    static const uint8_t ranges[] = {
        1, 'a', 1,   'z', 3, /* start and end, each after its length, and the sequence */
        1, 'b', 1,   'c', 7, /* within the first */
        1, 'd', 0,   2,      /* an open end */
        0, 1,   'b', 9,      /* an open start */
    };
    const struct live_list list = {.next_file_id = 12,
                                   .first_live_segment = 3,
                                   .last_sequence = 40,
                                   .tables = {tables, sizeof tables},
                                   .ranges = {ranges, sizeof ranges}};
    if (which > 0)
        return false;
    must_ok(live_list_encode(&list, out));
    out->size -= sizeof(uint32_t); /* the target adds a correct checksum to each input */
    return true;
}

/* Each tombstone hides the older entries of its first key, and all can be retired. */
static void ranges_check(struct varve_slice ranges)
{
    struct tombstone_list *list = NULL, *rest = NULL;
    struct range_tombstone tombstone;
    struct buf all = {0};
    must_ok(tombstone_list_apply(NULL, ranges, varve_slice_of(NULL, 0), &list));
    while (range_tombstone_take(&ranges, &tombstone))
        must(tombstone_view_hides(tombstone_view_of(&list, tombstone.sequence), tombstone.start,
                                  tombstone.sequence - 1));
    must(ranges.size == 0);

    must_ok(tombstone_list_encode(list, &all));
    must_ok(tombstone_list_apply(list, varve_slice_of(NULL, 0), buf_slice(&all), &rest));
    must(rest == NULL);
    tombstone_list_unref(list);
    buf_deinit(&all);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct buf file = {0};
    struct live_list list = {0};
    must_ok(buf_append(&file, data, size));
    must_ok(buf_append_fixed32(&file, crc32c_mask(crc32c_extend(0, data, size))));
    if (live_list_decode(buf_slice(&file), &list) == VARVE_OK)
        ranges_check(list.ranges);
    buf_deinit(&file);
    return 0;
}
