/*
 * The decoder verifies the checksum, parses leniently, re-encodes the result and compares that with
 * the input. So only one encoding is accepted, and only the encoder defines it.
 */
#include "format/backup_list.h"

#include <assert.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/crc32c.h"

#define LIST_BEGIN "varve-backup "
#define CRC_BEGIN "crc32c="
#define CRC_LINE_BYTES (sizeof CRC_BEGIN - 1 + 8 + 1)
#define NAME_BYTES_MAX 64 /* matches %64s below */

void backup_list_deinit(struct backup_list *list)
{
    free(list->files);
    *list = (struct backup_list){0};
}

enum varve_status backup_list_add(struct backup_list *list, const struct backup_file *file)
{
    if (list->count == list->capacity) {
        size_t capacity = list->capacity == 0 ? 16 : list->capacity * 2;
        struct backup_file *files = realloc(list->files, capacity * sizeof *files);
        if (files == NULL)
            return status_raise(VARVE_NO_MEMORY);
        list->files = files;
        list->capacity = capacity;
    }
    list->files[list->count++] = *file;
    return VARVE_OK;
}

/* Returns where the files of a kind stand in the list, from 1; 0 for files that are not backed
 * up. */
static int kind_rank(enum file_kind kind)
{
    switch (kind) {
    case FILE_TABLE:
        return 1;
    case FILE_WAL:
        return 2;
    case FILE_MANIFEST:
        return 3;
    case FILE_CURRENT:
        return 4;
    case FILE_LOCK:
    case FILE_CURRENT_TEMPORARY:
    case FILE_LOST_DIR:
    case FILE_RESERVE:
    case FILE_LIVE:
    case FILE_LIVE_TEMPORARY:
        break;
    }
    return 0;
}

/* True when the files are in order and end with one manifest and CURRENT. */
static bool files_are_valid(const struct backup_list *list)
{
    if (list->count < 2 || list->files[list->count - 1].kind != FILE_CURRENT ||
        list->files[list->count - 2].kind != FILE_MANIFEST)
        return false;

    /* Tables and segments ascend by id. Each other kind occurs once. */
    for (size_t i = 0; i < list->count; i++) {
        const struct backup_file *file = &list->files[i];
        int rank = kind_rank(file->kind);
        int rank_before = i == 0 ? 0 : kind_rank(file[-1].kind);
        if (rank == 0 || rank < rank_before)
            return false;
        const bool may_repeat = file->kind == FILE_TABLE || file->kind == FILE_WAL;
        if (rank == rank_before && (!may_repeat || file->id <= file[-1].id))
            return false;
    }
    return true;
}

static enum varve_status file_encode(const struct backup_file *file, struct buf *out)
{
    char path[FILENAME_BYTES_MAX];
    RETURN_UNLESS_OK(filename_path(path, "", file->kind, file->id));
    const char *name = path + 1; /* without the slash */
    return buf_append_format(out, "%s %" PRIu64 " %08" PRIx32 "\n", name, file->bytes, file->crc);
}

/* Compares a table's id with a file of the list, for bsearch. All other files follow the tables. */
static int compare_with_table(const void *id, const void *element)
{
    const struct backup_file *file = element;
    const uint64_t wanted = *(const uint64_t *)id;
    return file->kind != FILE_TABLE ? -1 : (wanted > file->id) - (wanted < file->id);
}

const struct backup_file *backup_list_find_table(const struct backup_list *list, uint64_t id)
{
    if (list->count == 0)
        return NULL;
    return bsearch(&id, list->files, list->count, sizeof *list->files, compare_with_table);
}

enum varve_status backup_list_encode(const struct backup_list *list, struct buf *out)
{
    assert(files_are_valid(list));
    const size_t begin = out->size;
    RETURN_UNLESS_OK(buf_append_format(
        out, LIST_BEGIN BACKUP_LIST_VERSION " revision=%" PRIu64 " time_ms=%" PRIu64 " files=%zu\n",
        list->revision, list->store_time_ms, list->count));
    for (size_t i = 0; i < list->count; i++)
        RETURN_UNLESS_OK(file_encode(&list->files[i], out));
    return buf_append_format(out, CRC_BEGIN "%08" PRIx32 "\n",
                             crc32c_extend(0, out->data + begin, out->size - begin));
}

/* True if the last line holds the checksum of the text before it. That line has the same form in
 * every version of the format. */
static bool crc_matches(struct varve_slice text)
{
    char expected[CRC_LINE_BYTES + 1];
    if (text.size <= CRC_LINE_BYTES)
        return false;
    size_t covered = text.size - CRC_LINE_BYTES;
    snprintf(expected, sizeof expected, CRC_BEGIN "%08" PRIx32 "\n",
             crc32c_extend(0, text.data, covered));
    return memcmp(text.data + covered, expected, CRC_LINE_BYTES) == 0;
}

/* Returns the line at `*rest`, terminated by a NUL, and advances `*rest` past it. Returns NULL if
 * no complete line is left. */
static char *line_take(char **rest)
{
    char *line = *rest, *end = strchr(line, '\n');
    if (end == NULL)
        return NULL;
    *end = '\0';
    *rest = end + 1;
    return line;
}

/* Adds a file to `list` for each line "NAME BYTES CRC" of `rest`, up to the line with the checksum.
 * VARVE_CORRUPT if a line is malformed, or the files are incomplete or out of order. */
static enum varve_status files_decode(char *rest, struct backup_list *list)
{
    for (char *line = line_take(&rest); line != NULL; line = line_take(&rest)) {
        if (strncmp(line, CRC_BEGIN, strlen(CRC_BEGIN)) == 0)
            break;

        char name[NAME_BYTES_MAX + 1] = {0};
        struct backup_file file = {0};
        if (sscanf(line, "%64s %" SCNu64 " %" SCNx32, name, &file.bytes, &file.crc) != 3 ||
            !filename_parse(name, &file.kind, &file.id))
            return status_raise(VARVE_CORRUPT);
        RETURN_UNLESS_OK(backup_list_add(list, &file));
    }
    if (!files_are_valid(list))
        return status_raise(VARVE_CORRUPT);
    return VARVE_OK;
}

/* Parses the first line and the lines of the files into `list`. `text` is terminated by a NUL and
 * is split into lines in place. VARVE_UNSUPPORTED: the list has another version. */
static enum varve_status text_decode(char *text, struct backup_list *list)
{
    static const char version[] = LIST_BEGIN BACKUP_LIST_VERSION " ";
    if (strncmp(text, LIST_BEGIN, strlen(LIST_BEGIN)) != 0)
        return status_raise(VARVE_CORRUPT);
    if (strncmp(text, version, strlen(version)) != 0)
        return status_raise(VARVE_UNSUPPORTED);
    char *line = line_take(&text);
    if (line == NULL || sscanf(line + strlen(version), "revision=%" SCNu64 " time_ms=%" SCNu64,
                               &list->revision, &list->store_time_ms) != 2)
        return status_raise(VARVE_CORRUPT);
    return files_decode(text, list);
}

enum varve_status backup_list_decode(struct varve_slice text, struct backup_list *ret_list)
{
    struct backup_list list = {0};
    struct buf copy = {0}, reencoded = {0};

    if (!crc_matches(text))
        return status_raise(VARVE_CORRUPT);

    /* The parser needs a copy that it may change, and that ends with a NUL. */
    enum varve_status status = buf_append_slice(&copy, text);
    if (status == VARVE_OK)
        status = buf_append_byte(&copy, 0);
    if (status == VARVE_OK)
        status = text_decode((char *)copy.data, &list);

    /* The parser is lenient, so accept the text only if the encoder would have written it. */
    if (status == VARVE_OK)
        status = backup_list_encode(&list, &reencoded);
    if (status == VARVE_OK && varve_slice_compare(buf_slice(&reencoded), text) != 0)
        status = status_raise(VARVE_CORRUPT);

    buf_deinit(&copy);
    buf_deinit(&reencoded);
    if (status != VARVE_OK) {
        backup_list_deinit(&list);
        return status;
    }
    *ret_list = list;
    return VARVE_OK;
}
