/* Fuzz target: the list of files that a server offers. No accepted name leaves a directory. */
#include <string.h>

#include "client/file_download.h"
#include "fuzz.h"
#include "must.h"

static const char seed[] =
    "{\"id\":\"0a1b\",\"files\":[{\"name\":\"000003.sst\",\"bytes\":4711,"
    "\"crc32c\":4294967295},{\"name\":\"CURRENT\",\"bytes\":0,\"crc32c\":0}]}";

bool fuzz_seed(unsigned which, struct buf *out)
{
    return which == 0 && buf_append(out, seed, strlen(seed)) == VARVE_OK;
}

/* Whether the name is safe both in a path and in a URL. */
static bool is_plain(const char *name)
{
    return name[0] != '\0' && name[0] != '.' && strpbrk(name, "/?#%\\ \r\n") == NULL;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct download_list list = {0};
    enum varve_status status = download_list_decode(varve_slice_of(data, size), &list);
    if (size == strlen(seed) && memcmp(data, seed, size) == 0)
        must_ok(status); /* or mutations of the seed would reach little */
    must(status == VARVE_OK ? is_plain(list.id) : status == VARVE_CORRUPT && list.count == 0);
    for (size_t i = 0; i < list.count; i++)
        must(is_plain(list.files[i].name) &&
             download_list_find(&list, list.files[i].name) == &list.files[i]);
    download_list_deinit(&list);
    return 0;
}
