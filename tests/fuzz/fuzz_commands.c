/*
 * Fuzz target: client input to the resp_listen port, in RESP or the line protocol. The parser must
 * return the same commands however the input is split into reads.
 */
#include <string.h>

#include "fuzz.h"
#include "must.h"
#include "service/resp/command.h"
#include "service/resp/command_input.h"

static const char *const seeds[] = {
    "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$5\r\nv\r\n\n1\r\n*1\r\n$4\r\nPING\r\nget a\r\n*0\r\n",
    "PING\r\nset  a b \r\n\r\nPOST / HTTP/1.1\r\n",
    "PUT a b 3\nxyzGET a b\n\nDELETE a\nFETCH a\nPUT  3\nabcPUT a 70\n*******************",
    "SET 'a b' \"\"\nSET a \"b\n",
    "GET /a HTTP/1.1\r\nHost: a\r\n",
    "GET a\nPUT a x\nGET b\n",
};

bool fuzz_seed(unsigned which, struct buf *out)
{
    if (which >= ARRAY_COUNT(seeds))
        return false;
    must_ok(buf_append(out, seeds[which], strlen(seeds[which])));
    return true;
}

/* Appends the parser's result and the command's arguments to `trace`. */
static void trace_command(struct buf *trace, const struct command_input *input,
                          enum input_result result, struct varve_slice bytes)
{
    const struct input_span *spans = (const void *)input->spans.data;
    size_t count = result == INPUT_COMPLETE ? command_input_count(input) : 0;
    must(input->at <= bytes.size);
    must_ok(buf_append_format(trace, "%d %zu:", (int)result, count));
    for (size_t i = 0; i < count; i++) {
        must(spans[i].at <= input->at && spans[i].size <= input->at - spans[i].at);
        must_ok(buf_append_format(trace, " %zu ", spans[i].size));
        must_ok(buf_append(trace, bytes.data + spans[i].at, spans[i].size));
    }
}

/* Feeds the bytes to the parser in pieces of this size, and appends its results to `trace`. The
 * limits are small, so that mutations reach them. */
static void parse_in_pieces(struct varve_slice bytes, size_t piece, struct buf *trace)
{
    static const struct input_limits limits = {
        .arguments = 8, .argument_bytes = 64, .command_bytes = 256};
    struct command_input input = {0};
    size_t at = 0;
    for (size_t end = 0; end < bytes.size;) {
        end = bytes.size - end < piece ? bytes.size : end + piece;
        enum input_result result = INPUT_COMPLETE;
        while (result != INPUT_PARTIAL) {
            at += command_input_drop(&input, varve_slice_of(bytes.data + at, end - at));
            struct varve_slice rest = varve_slice_of(bytes.data + at, end - at);
            result = command_input_read(&input, rest, &limits);
            if (result == INPUT_PARTIAL)
                break;
            trace_command(trace, &input, result, rest);
            if (result == INPUT_BROKEN || result == INPUT_BROWSER) {
                command_input_deinit(&input);
                return;
            }
            must(input.at > 0);
            at += input.at;
            command_input_next(&input);
        }
    }
    command_input_deinit(&input);
}

static void check_reads_of_any_size_agree(struct varve_slice bytes)
{
    static const size_t piece_sizes[] = {1, 7};
    struct buf whole = {0}, pieces = {0};
    parse_in_pieces(bytes, bytes.size > 0 ? bytes.size : 1, &whole);

    for (size_t i = 0; i < ARRAY_COUNT(piece_sizes); i++) {
        buf_clear(&pieces);
        parse_in_pieces(bytes, piece_sizes[i], &pieces);
        must(varve_slice_compare(buf_slice(&whole), buf_slice(&pieces)) == 0);
    }
    buf_deinit(&whole);
    buf_deinit(&pieces);
}

/* A text that matches begins with the pattern's literal prefix, and pauses change no result. */
static void check_pattern_match(struct varve_slice pattern, struct varve_slice text)
{
    struct pattern_match match = {0};
    struct work work = {.place = WORK_UNBOUNDED};
    const enum varve_status at_once = pattern_match(&match, pattern, text, &work);
    const size_t literal = pattern_prefix(pattern).size;
    must(at_once != VARVE_OK || literal == 0 || memcmp(pattern.data, text.data, literal) == 0);

    enum varve_status in_steps = VARVE_OK;
    work = (struct work){.spent = WORK_TIME_SLICE_BYTES}; /* pauses after each step */
    do
        in_steps = pattern_match(&match, pattern, text, &work);
    while (in_steps == VARVE_PAUSED);
    must(in_steps == at_once);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    check_reads_of_any_size_agree(varve_slice_of(data, size));

    /* The pattern of SCAN is also untrusted. The first half of the input serves as one. */
    const size_t half = size / 2;
    check_pattern_match(varve_slice_of(data, half), varve_slice_of(data + half, size - half));
    return 0;
}
