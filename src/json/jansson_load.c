/*
 * If jansson's lexer can't enlarge its token buffer, it drops the byte and continues. The result is
 * a different string, a read past the buffer, or a failed assertion. So our allocator never returns
 * NULL to the parser. It jumps out of the parse instead, and we free the blocks that jansson held.
 */
#include "json/jansson_load.h"

#include <setjmp.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include "base/buf.h"
#include "base/minmax.h"
#include "base/slice.h"

#define LOG_BYTES_MIN 512u /* enough for a typical request, whose log then never has to grow */

struct parse {
    const struct varve_slice *parts; /* the parts that jansson hasn't started to read */
    size_t part_count;
    struct varve_slice unread; /* the rest of the current part */

    jmp_buf on_failure;
    /* An array of addresses, with one entry for each allocation and one for each free. A block is
     * in use if its address occurs an odd number of times. */
    struct buf log;
};

static thread_local struct parse *current_parse;

static size_t read_input(void *buffer, size_t capacity, void *context)
{
    struct parse *parse = context;
    for (; parse->unread.size == 0; parse->part_count--) {
        if (parse->part_count == 0)
            return 0;
        parse->unread = *parse->parts++;
    }

    const size_t size = (size_t)min_u64(parse->unread.size, capacity);
    memcpy(buffer, parse->unread.data, size);
    parse->unread = slice_skip(parse->unread, size);
    return size;
}

/* Returns false if there is no memory. */
static bool log_address(struct buf *log, void *block)
{
    if (log->capacity == 0 && buf_reserve(log, LOG_BYTES_MIN) != VARVE_OK)
        return false;
    return buf_append(log, (const void *)&block, sizeof block) == VARVE_OK;
}

static void *guarded_malloc(size_t size)
{
    void *block = malloc(size);
    struct parse *parse = current_parse;
    if (parse == NULL)
        return block;

    if (block == NULL || !log_address(&parse->log, block)) {
        free(block);
        longjmp(parse->on_failure, 1);
    }
    return block;
}

static void guarded_free(void *block)
{
    struct parse *parse = current_parse;
    if (parse != NULL && !log_address(&parse->log, block))
        longjmp(parse->on_failure, 1);
    free(block);
}

void tree_guard_allocations(void)
{
    json_set_alloc_funcs(guarded_malloc, guarded_free);
}

static int address_compare(const void *a, const void *b)
{
    return memcmp(a, b, sizeof(void *));
}

static void free_blocks_in_use(struct buf *log)
{
    void **blocks = (void **)log->data;
    const size_t count = log->size / sizeof *blocks;
    if (count == 0)
        return;

    qsort(log->data, count, sizeof *blocks, address_compare);
    for (size_t i = 0; i < count; i++) {
        if (i + 1 < count && blocks[i] == blocks[i + 1])
            i++; /* an allocation and its free */
        else
            free(blocks[i]);
    }
}

/* Runs jansson's parser. `parse` belongs to the caller, because longjmp may reset the variables of
 * the function that called setjmp. */
static json_t *run_parser(struct parse *parse, size_t flags, json_error_t *ret_error)
{
    if (setjmp(parse->on_failure) == 0)
        return json_load_callback(read_input, parse, flags, ret_error);

    free_blocks_in_use(&parse->log);
    if (ret_error != NULL)
        *ret_error = (json_error_t){0};
    return NULL;
}

json_t *tree_load_parts(const struct varve_slice *parts, size_t count, size_t flags,
                        json_error_t *ret_error)
{
    struct parse parse = {.parts = parts, .part_count = count};
    current_parse = &parse;
    json_t *tree = run_parser(&parse, flags, ret_error);
    current_parse = NULL;
    buf_deinit(&parse.log);
    return tree;
}
