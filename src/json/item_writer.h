/*
 * json/item_writer.h: writes items, operations and changes into a buf, without a tree, because
 * they are streamed and their values may be large. For other JSON, see json/jansson_tree.h.
 *
 * The text is one line for every reader:
 * strings also have Unicode's line breaks escaped, at which Python, Java and others split lines.
 * Commas are added automatically. The writer remembers a failed append (VARVE_NO_MEMORY), so that
 * callers check for it only once, at the end. Not thread safe.
 *
 *     struct item_writer w;
 *     writer_init(&w, &out);
 *     writer_object_begin(&w);
 *     writer_member_uint(&w, "revision", 42);
 *     writer_object_end(&w);
 *     return writer_status(&w);
 */
#ifndef JSON_ITEM_WRITER_H
#define JSON_ITEM_WRITER_H

#include <stdint.h>
#include <string.h>

#include <varve/slice.h>

#include "base/buf.h"
#include "base/status.h"

struct item_writer {
    struct buf *out;
    enum varve_status status;
    bool comma; /* the next name or value needs a comma before it */
};

/* Sets up a writer that appends to `out`. The buffer is borrowed as long as the writer is used. */
void writer_init(struct item_writer *writer, struct buf *out);

/* Like writer_init, but continues an array or object. `comma`: it already has a member. */
void writer_resume(struct item_writer *writer, struct buf *out, bool comma);

/* VARVE_OK or VARVE_NO_MEMORY; after a failure `out` contains incomplete JSON. */
MUST_CHECK enum varve_status writer_status(const struct item_writer *writer);

void writer_object_begin(struct item_writer *writer);
void writer_object_end(struct item_writer *writer);
void writer_array_begin(struct item_writer *writer);
void writer_array_end(struct item_writer *writer);

/* Writes a member's name, which must have no characters that need escaping. It is inline so that a
 * constant name is copied without a call. */
static inline void writer_name(struct item_writer *writer, const char *name)
{
    const size_t size = strlen(name);
    struct buf *out = writer->out;
    if (writer->status == VARVE_OK)
        writer->status = buf_reserve(out, size + strlen(",\"\":"));
    if (writer->status != VARVE_OK)
        return;

    uint8_t *at = out->data + out->size;
    if (writer->comma)
        *at++ = ',';
    *at++ = '"';
    memcpy(at, name, size);
    at += size;
    *at++ = '"';
    *at++ = ':';
    out->size = (size_t)(at - out->data);
    writer->comma = false;
}

/* Writes a member's name, which may be any valid UTF-8. */
void writer_escaped_name(struct item_writer *writer, struct varve_slice utf8);

/* Writes a string. The text must be valid UTF-8 (utf8_is_valid). */
void writer_string(struct item_writer *writer, struct varve_slice utf8);
void writer_text(struct item_writer *writer, const char *utf8);
/* Writes a string that is known to need no escapes, such as base64 text. */
void writer_plain_string(struct item_writer *writer, struct varve_slice text);
/* Writes arbitrary bytes as a string for people to read. Invalid UTF-8 becomes U+FFFD, and control
 * characters are escaped visibly. */
void writer_bytes_lossy(struct item_writer *writer, struct varve_slice bytes);
void writer_base64(struct item_writer *writer, struct varve_slice bytes);
void writer_base64url(struct item_writer *writer, struct varve_slice bytes);
void writer_uint(struct item_writer *writer, uint64_t number);
void writer_bool(struct item_writer *writer, bool value);
/* The next four functions write a string in parts. Text may be split between characters, and bytes
 * for base64 after a multiple of three. */
void writer_string_begin(struct item_writer *writer);
void writer_string_part(struct item_writer *writer, struct varve_slice utf8);
void writer_base64_part(struct item_writer *writer, struct varve_slice bytes);
void writer_string_end(struct item_writer *writer);
/* Writes a value that is already encoded as JSON. */
void writer_raw(struct item_writer *writer, struct varve_slice json);
/* Returns whether encoded JSON is free of line breaks, like the text that this file writes. */
bool text_is_one_line(struct varve_slice json);

/* Each writer_member_X writes an object member: the name, then the value with writer_X. */
static inline void writer_member_uint(struct item_writer *writer, const char *name, uint64_t number)
{
    writer_name(writer, name);
    writer_uint(writer, number);
}

static inline void writer_member_bool(struct item_writer *writer, const char *name, bool value)
{
    writer_name(writer, name);
    writer_bool(writer, value);
}

static inline void writer_member_text(struct item_writer *writer, const char *name,
                                      const char *utf8)
{
    writer_name(writer, name);
    writer_text(writer, utf8);
}

static inline void writer_member_bytes_lossy(struct item_writer *writer, const char *name,
                                             struct varve_slice bytes)
{
    writer_name(writer, name);
    writer_bytes_lossy(writer, bytes);
}

#endif
