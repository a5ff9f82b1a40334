/* tests/support/c/stored.h: entries in their stored form (format/put_encoding.h), for tests below
 * the public functions. */
#ifndef TESTS_SUPPORT_C_STORED_H
#define TESTS_SUPPORT_C_STORED_H

#include "format/sstable_writer.h"
#include "must.h"

/* Replaces the content of `out` by the stored form of a put. */
static inline void stored_put_make(struct buf *out, struct varve_attributes attributes,
                                   struct varve_slice value)
{
    uint8_t header[PUT_HEADER_BYTES_MAX];
    const size_t header_bytes = (size_t)(put_header_encode(header, &attributes) - header);
    must_ok(buf_assign(out, varve_slice_of(header, header_bytes)));
    must_ok(buf_append_slice(out, value));
}

/* Decodes the value of a valid entry. */
static inline struct put stored_put_decode(struct varve_slice internal_key,
                                           struct varve_slice stored)
{
    struct put put;
    must_ok(entry_decode(entry_key_tag(internal_key), stored, &put));
    return put;
}

/* Like sstable_writer_add, for an entry as an iterator shows it. */
static inline enum varve_status stored_entry_add_to_table(struct sstable_writer *writer,
                                                          struct varve_slice internal_key,
                                                          struct varve_slice stored)
{
    const struct put put = stored_put_decode(internal_key, stored);
    return sstable_writer_add(writer, internal_key, &put);
}

#endif
