/*
 * programs/cli/item_text.h: formats an item as a line of an export.
 */
#ifndef PROGRAMS_CLI_ITEM_TEXT_H
#define PROGRAMS_CLI_ITEM_TEXT_H

#include "client/item.h"

/* Replaces the content of `line` with the item as JSON and a line feed. VARVE_NO_MEMORY. */
static inline enum varve_status item_text_write(struct buf *line,
                                                const struct varve_client_item *item)
{
    struct json_writer writer;
    buf_clear(line);
    json_writer_init(&writer, line);
    item_write(&writer, item, false);
    enum varve_status status = json_writer_status(&writer);
    return status == VARVE_OK ? buf_append_byte(line, '\n') : status;
}

#endif
