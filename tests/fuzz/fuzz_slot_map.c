/* Fuzz target: the map of slots. An accepted map refers only to its groups, has nothing that could
 * end a line of RESP, and is read back as it was written. */
#include <string.h>

#include "fuzz.h"
#include "must.h"
#include "json/slot_map.h"

static const char seed[] =
    "{\"groups\":{\"a\":[{\"url\":\"https://a1:7070\",\"resp\":\"a1:6380\"}],"
    "\"b\":[{\"url\":\"http://[::1]:1\"}]},\"slots\":[[0,8191,\"a\"],[8192,16383,\"b\"]],\"move\":"
    "{\"id\":\"7c\",\"slots\":[0,99],\"from\":\"a\",\"to\":\"b\",\"phase\":\"frozen\",\"above\":9}"
    "}";

bool fuzz_seed(unsigned which, struct buf *out)
{
    return which == 0 && buf_append(out, seed, strlen(seed)) == VARVE_OK;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct slot_map map, again;
    struct slot_set set;
    struct buf json = {0};
    (void)slot_set_parse(varve_slice_of(data, size), &set);
    enum varve_status status = slot_map_parse(varve_slice_of(data, size), &map, NULL);
    if (size == strlen(seed) && memcmp(data, seed, size) == 0)
        must_ok(status); /* or mutations of the seed would reach little */
    must(status == VARVE_OK || status == VARVE_INVALID);
    if (status != VARVE_OK)
        return 0;

    for (unsigned slot = 0; slot < SLOT_COUNT; slot++)
        must(map.owners[slot] < map.group_count);
    must_ok(slot_map_write(&map, &json));
    /* JSON would escape a line break, and a space separates the fields of a line. */
    must(memchr(json.data, '\\', json.size) == NULL && memchr(json.data, ' ', json.size) == NULL);

    must_ok(slot_map_parse_strict(buf_slice(&json), &again, NULL));
    must(memcmp(map.owners, again.owners, sizeof map.owners) == 0 &&
         memcmp(map.groups, again.groups, map.group_count * sizeof *map.groups) == 0 &&
         map.move.phase == again.move.phase && map.move.above == again.move.above);
    buf_deinit(&json);
    return 0;
}
