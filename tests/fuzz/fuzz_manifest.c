/* Fuzz target: a manifest. Checksums reject nearly every mutation, so the bytes after its header
 * are also decoded as one edit. Each accepted edit must survive a round trip. */
#include "format/manifest_log.h"
#include "fuzz.h"
#include "must.h"
#include "small_files.h"

/* The first seed is a whole manifest, and each further one is one of its edits. */
bool fuzz_seed(unsigned which, struct buf *out)
{
    static uint64_t offsets[SMALL_MANIFEST_EDITS + 1];
    struct buf manifest = {0};
    if (which > SMALL_MANIFEST_EDITS)
        return false;
    small_manifest_make(fuzz_path(), offsets);
    fuzz_file_read(&manifest);
    size_t from = 0, to = manifest.size;
    if (which > 0) { /* the seed is one edit, after header-sized padding */
        from = offsets[which - 1] + MANIFEST_RECORD_HEADER_BYTES - MANIFEST_HEADER_BYTES;
        to = offsets[which];
    }
    must_ok(buf_assign(out, varve_slice_of(manifest.data + from, to - from)));
    buf_deinit(&manifest);
    must_ok(env_remove(env_posix(), fuzz_path())); /* the next seed creates the file again */
    return true;
}

/* Encodes the edit, decodes the result and encodes it again. Both encodings must be equal. */
static enum varve_status check_round_trip(void *context, const struct manifest_edit *edit)
{
    struct buf first = {0}, second = {0};
    struct manifest_edit again = {0};
    must_ok(manifest_edit_encode(edit, &first));
    must_ok(manifest_edit_decode(buf_slice(&first), &again));
    must_ok(manifest_edit_encode(&again, &second));
    must(varve_slice_compare(buf_slice(&first), buf_slice(&second)) == 0);
    manifest_edit_deinit(&again);
    buf_deinit(&first);
    buf_deinit(&second);
    return VARVE_OK;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    uint64_t bad_offset = 0;
    bool valid_follows = false;
    struct varve_error error = {0};
    fuzz_file_write(data, size);
    enum varve_status status =
        manifest_read(env_posix(), fuzz_path(), SMALL_MANIFEST_ID, check_round_trip, NULL,
                      &bad_offset, &valid_follows, &error);
    must(status == VARVE_OK || status == VARVE_CORRUPT || status == VARVE_UNSUPPORTED);

    if (size >= MANIFEST_HEADER_BYTES) {
        struct manifest_edit edit = {0};
        if (manifest_edit_decode(
                varve_slice_of(data + MANIFEST_HEADER_BYTES, size - MANIFEST_HEADER_BYTES),
                &edit) == VARVE_OK)
            must_ok(check_round_trip(NULL, &edit));
        manifest_edit_deinit(&edit);
    }
    return 0;
}
