/*
 * json/json_writer.h: writes compact JSON into a buf. The text is one line for every reader:
 * strings also have Unicode's line breaks escaped, at which Python, Java and others split lines.
 * Commas are added automatically. The writer remembers a failed append (VARVE_NO_MEMORY), so that
 * callers check for it only once, at the end. Not thread safe.
 *
 *     struct json_writer w;
 *     json_writer_init(&w, &out);
 *     json_write_object_begin(&w);
 *     json_member_uint(&w, "revision", 42);
 *     json_write_object_end(&w);
 *     return json_writer_status(&w);
 */
#ifndef JSON_JSON_WRITER_H
#define JSON_JSON_WRITER_H

#include <stdbool.h>
#include <stdint.h>

#include <varve/slice.h>

#include "base/buf.h"
#include "base/status.h"

struct json_writer {
    struct buf *out;
    enum varve_status status;
    bool comma; /* the next name or value needs a comma before it */
};

/* Sets up a writer that appends to `out`. The buffer is borrowed as long as the writer is used. */
void json_writer_init(struct json_writer *writer, struct buf *out);

/* Like json_writer_init, but continues an array or object. `comma`: it already has a member. */
void json_writer_resume(struct json_writer *writer, struct buf *out, bool comma);

/* VARVE_OK or VARVE_NO_MEMORY; after a failure `out` contains incomplete JSON. */
MUST_CHECK enum varve_status json_writer_status(const struct json_writer *writer);

void json_write_object_begin(struct json_writer *writer);
void json_write_object_end(struct json_writer *writer);
void json_write_array_begin(struct json_writer *writer);
void json_write_array_end(struct json_writer *writer);
/* Writes a member's name, which must have no characters that need escaping. */
void json_write_name(struct json_writer *writer, const char *name);

/* Writes a string. The text must be valid UTF-8 (utf8_is_valid). */
void json_write_string(struct json_writer *writer, struct varve_slice utf8);
void json_write_text(struct json_writer *writer, const char *utf8);
/* Writes arbitrary bytes as a string for people to read. Invalid UTF-8 becomes U+FFFD, and control
 * characters are escaped visibly. */
void json_write_bytes_lossy(struct json_writer *writer, struct varve_slice bytes);
void json_write_base64(struct json_writer *writer, struct varve_slice bytes);
void json_write_base64url(struct json_writer *writer, struct varve_slice bytes);
void json_write_uint(struct json_writer *writer, uint64_t number);
/* Writes the number with up to 15 significant digits, or null if it is not finite. */
void json_write_double(struct json_writer *writer, double number);
void json_write_bool(struct json_writer *writer, bool value);
void json_write_null(struct json_writer *writer);
/* The next four functions write a string in parts. Text may be split between characters, and bytes
 * for base64 after a multiple of three. */
void json_write_string_begin(struct json_writer *writer);
void json_write_string_part(struct json_writer *writer, struct varve_slice utf8);
void json_write_base64_part(struct json_writer *writer, struct varve_slice bytes);
void json_write_string_end(struct json_writer *writer);
/* Writes a value that is already encoded as JSON. */
void json_write_raw(struct json_writer *writer, struct varve_slice json);
/* Returns whether encoded JSON is free of line breaks, like the text that this file writes. */
bool json_is_one_line(struct varve_slice json);

/* Each json_member_X writes an object member: the name, then the value with json_write_X. */
static inline void json_member_uint(struct json_writer *writer, const char *name, uint64_t number)
{
    json_write_name(writer, name);
    json_write_uint(writer, number);
}

static inline void json_member_double(struct json_writer *writer, const char *name, double number)
{
    json_write_name(writer, name);
    json_write_double(writer, number);
}

static inline void json_member_bool(struct json_writer *writer, const char *name, bool value)
{
    json_write_name(writer, name);
    json_write_bool(writer, value);
}

static inline void json_member_text(struct json_writer *writer, const char *name, const char *utf8)
{
    json_write_name(writer, name);
    json_write_text(writer, utf8);
}

static inline void json_member_bytes_lossy(struct json_writer *writer, const char *name,
                                           struct varve_slice bytes)
{
    json_write_name(writer, name);
    json_write_bytes_lossy(writer, bytes);
}

#endif
