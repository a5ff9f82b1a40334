/*
 * format/sstable_salvage.h: finds a table's data blocks without using index or footer. A block's
 * checksum also covers the table's salt and the block's offset, so a match identifies a block
 * reliably, even among values that imitate one. Treats all input as untrusted. Not thread safe.
 */
#ifndef FORMAT_SSTABLE_SALVAGE_H
#define FORMAT_SSTABLE_SALVAGE_H

#include "format/sstable.h"

/* Finds the identity of a table that no manifest describes: in its header, or else in its footer.
 * False if both are damaged; no block can be recognized then. */
bool sstable_search_identify(struct varve_slice file, struct sstable_identity *ret_identity);

struct sstable_search {
    struct sstable_identity identity;
    struct varve_slice file;     /* borrowed: the table's bytes, starting at offset 0 */
    uint64_t old_modified_at_ms; /* the time of change for the puts of an old table; 0: none */
    /* The caller sets the fields above and zeroes those below. The results in them are valid
     * until the next call of sstable_search_next. */
    size_t offset;            /* offset of the block found; after VARVE_END, the file size */
    struct varve_slice block; /* uncompressed; entries are valid and sort after earlier blocks */
    /* Bytes before the block and its value blocks that are damaged and may have held entries. */
    size_t gap_offset, gap_bytes;
    /* Valid after VARVE_END: true if an intact meta block follows the last data block. */
    bool is_complete;
    size_t end_offset;    /* of the last data block */
    size_t values_offset; /* where its value blocks begin; `offset` if it has none */
    uint8_t *unpacked, *unpacked_value;
    struct buf last_key, translated;
};
void sstable_search_deinit(struct sstable_search *search);

/* Finds the next intact data block, and sets the gap to the damaged bytes before it. Returns
 * VARVE_END if there is none; the gap then covers the rest of the file, unless no data block is
 * missing there. A block of an old format is translated to the current one. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status sstable_search_next(struct sstable_search *search);

/* Sets put->value for an entry of the block found, if that value is in a block of its own. The
 * value is valid until the next call. VARVE_CORRUPT, VARVE_UNSUPPORTED (compression),
 * VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status sstable_search_read_value(struct sstable_search *search,
                                                       struct put *put);

#endif
