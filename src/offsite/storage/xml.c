/* expat may still call a handler after it was told to stop, so handlers check the status first. */
#include "offsite/storage/xml.h"

#include <expat.h>
#include <limits.h>
#include <string.h>

#include "base/buf.h"

#define PATH_BYTES_MAX 1024u /* bounds the depth, for which expat needs memory */

struct reader {
    XML_Parser parser;
    xml_element_fn each;
    void *context;
    struct buf path, text;
    enum varve_status status;
};

static void stop_on_failure(struct reader *reader, enum varve_status status)
{
    if (status != VARVE_OK) {
        reader->status = status;
        XML_StopParser(reader->parser, XML_FALSE);
    }
}

static const char *without_prefix(const char *name)
{
    const char *colon = strrchr(name, ':');
    return colon != NULL ? colon + 1 : name;
}

static void on_start(void *context, const char *name, const char **attributes)
{
    struct reader *reader = context;
    buf_clear(&reader->text);
    if (reader->path.size + strlen(name) >= PATH_BYTES_MAX)
        stop_on_failure(reader, status_raise(VARVE_CORRUPT));
    if (reader->status == VARVE_OK)
        stop_on_failure(reader, buf_append_format(&reader->path, "/%s", without_prefix(name)));
}

static void on_text(void *context, const char *text, int size)
{
    struct reader *reader = context;
    if (reader->status == VARVE_OK)
        stop_on_failure(reader, buf_append(&reader->text, text, (size_t)size));
}

static void on_end(void *context, const char *name)
{
    struct reader *reader = context;
    if (reader->status != VARVE_OK)
        return;
    stop_on_failure(
        reader, reader->each(reader->context, buf_slice(&reader->path), buf_slice(&reader->text)));
    reader->path.size -= strlen("/") + strlen(without_prefix(name));
    buf_clear(&reader->text);
}

/* A DTD could define entities that expand to gigabytes. S3 sends none. */
static void on_doctype(void *context, const char *name, const char *system_id,
                       const char *public_id, int has_subset)
{
    stop_on_failure(context, status_raise(VARVE_CORRUPT));
}

enum varve_status xml_read(struct varve_slice xml, xml_element_fn each, void *context)
{
    if (xml.size == 0 || xml.size > INT_MAX)
        return status_raise(VARVE_CORRUPT);
    XML_Parser parser = XML_ParserCreate(NULL);
    if (parser == NULL)
        return status_raise(VARVE_NO_MEMORY);

    struct reader reader = {.parser = parser, .each = each, .context = context};
    XML_SetUserData(parser, &reader);
    XML_SetElementHandler(parser, on_start, on_end);
    XML_SetCharacterDataHandler(parser, on_text);
    XML_SetStartDoctypeDeclHandler(parser, on_doctype);
    const enum XML_Status result =
        XML_Parse(parser, (const char *)xml.data, (int)xml.size, /* is final */ XML_TRUE);

    /* Parsing also fails if a handler has stopped it. Then keep that handler's status. */
    if (result != XML_STATUS_OK && reader.status == VARVE_OK)
        reader.status = status_raise(
            XML_GetErrorCode(parser) == XML_ERROR_NO_MEMORY ? VARVE_NO_MEMORY : VARVE_CORRUPT);

    XML_ParserFree(parser);
    buf_deinit(&reader.path);
    buf_deinit(&reader.text);
    return reader.status;
}
