/*
 * No memory is allocated for an announced length before its bytes have been received. Each line is
 * searched only once for its end, even if it arrives in many pieces.
 */
#include "service/resp/command_input.h"

#include <string.h>
#include <strings.h>

#include <varve/options.h>

#include "base/minmax.h"
#include "base/slice.h"

#define NUMBER_DIGITS_MAX 18u                      /* so that a length cannot overflow */
#define INLINE_BYTES (16u << 10)                   /* maximum length of an inline command */
#define KEY_LINE_BYTES (VARVE_KEY_BYTES_MAX + 40u) /* fits PUT, a key and the value's length */
#define LINE_TOO_LONG "the line is too long"
#define NO_COMMAND "the commands are GET, PUT and DELETE"

static enum input_result refuse(struct command_input *input, enum input_result result,
                                const char *error)
{
    input->error = error;
    return result;
}

static enum input_result add_span(struct command_input *input, size_t at, size_t size)
{
    struct input_span span = {.at = at, .size = size};
    if (buf_append(&input->spans, &span, sizeof span) != VARVE_OK)
        return refuse(input, INPUT_BROKEN, "out of memory");
    return INPUT_COMPLETE;
}

static bool begins_any_case(struct varve_slice text, const char *word)
{
    size_t size = strlen(word);
    return text.size >= size && strncasecmp((const char *)text.data, word, size) == 0;
}

/* Returns whether the line is HTTP from a web page, which can send a POST to this port. The body of
 * that request would be taken for commands. */
static bool is_from_browser(struct varve_slice line)
{
    return begins_any_case(line, "POST ") || begins_any_case(line, "Host:");
}

/* Returns whether the text has a control character that nobody types. */
static bool is_binary(struct varve_slice text)
{
    for (size_t i = 0; i < text.size; i++) {
        if (text.data[i] < ' ' && text.data[i] != '\t' && text.data[i] != '\r' &&
            text.data[i] != '\n')
            return true;
    }
    return false;
}

/* Parses a decimal number. Returns false unless the text is 1 to NUMBER_DIGITS_MAX digits. */
static bool read_number(const uint8_t *at, size_t size, size_t *ret_number)
{
    size_t number = 0;
    if (size == 0 || size > NUMBER_DIGITS_MAX)
        return false;
    for (size_t i = 0; i < size; i++) {
        if (at[i] < '0' || at[i] > '9')
            return false;
        number = number * 10 + (size_t)(at[i] - '0');
    }
    *ret_number = number;
    return true;
}

/* Finds the line feed that ends the first line of `bytes`. INPUT_PARTIAL: it has not been received
 * yet, and the next search continues at `input->at`. INPUT_BROKEN: there is none in the first `max`
 * bytes. */
static enum input_result find_line(struct command_input *input, struct varve_slice bytes,
                                   size_t max, size_t *ret_end)
{
    size_t size = min_u64(bytes.size, max);
    const uint8_t *end =
        size > input->at ? memchr(bytes.data + input->at, '\n', size - input->at) : NULL;
    if (end == NULL) {
        input->at = size;
        if (bytes.size < max)
            return INPUT_PARTIAL;
        return refuse(input, INPUT_BROKEN, LINE_TOO_LONG);
    }
    *ret_end = (size_t)(end - bytes.data);
    return INPUT_COMPLETE;
}

/* The RESP protocol. */

/* Parses a line such as *3 or $20 at `input->at`, and advances past it. `kind` is its first
 * character. If the line is malformed or its number exceeds `max`, refuses it with `error`. */
static inline enum input_result read_length(struct command_input *input, struct varve_slice bytes,
                                            char kind, size_t max, const char *error,
                                            size_t *ret_length)
{
    const uint8_t *line = bytes.data + input->at;
    size_t size = bytes.size - input->at;
    if (size == 0)
        return INPUT_PARTIAL;
    if (line[0] != (uint8_t)kind)
        return refuse(input, INPUT_BROKEN, error);
    size_t at = 1, length = 0;
    for (; at < size && at <= NUMBER_DIGITS_MAX && line[at] >= '0' && line[at] <= '9'; at++)
        length = length * 10 + (size_t)(line[at] - '0');

    /* The digits may continue, or the LF has not arrived yet. */
    if (at == size || (at + 1 == size && line[at] == '\r'))
        return INPUT_PARTIAL;
    if (at == 1 || line[at] != '\r' || line[at + 1] != '\n' || length > max)
        return refuse(input, INPUT_BROKEN, error);
    *ret_length = length;
    input->at += at + 2;
    return INPUT_COMPLETE;
}

/* Parses the next argument of a RESP array: a line with its length, the bytes, and CR LF. After
 * INPUT_PARTIAL, the next call does not parse a complete length again. */
static enum input_result read_argument(struct command_input *input, struct varve_slice bytes,
                                       const struct input_limits *limits)
{
    if (!input->has_size) {
        enum input_result result = read_length(input, bytes, '$', limits->argument_bytes,
                                               "Protocol error: invalid bulk length", &input->size);
        if (result != INPUT_COMPLETE)
            return result;
        input->has_size = true;
        if (input->size > limits->command_bytes || input->at > limits->command_bytes - input->size)
            return refuse(input, INPUT_BROKEN, "Protocol error: the command is too large");
    }
    size_t size = input->size;
    if (bytes.size - input->at < size + 2)
        return INPUT_PARTIAL;
    if (memcmp(bytes.data + input->at + size, "\r\n", 2) != 0)
        return refuse(input, INPUT_BROKEN, "Protocol error: a bulk string does not end in CR LF");
    size_t at = input->at;
    input->at += size + 2;
    input->has_size = false;
    input->wanted--;
    return add_span(input, at, size);
}

/*
 * Parses the word at *at and advances past it. Arguments are spans of the input, so escapes cannot
 * be decoded. Escapes in quotes are refused, because the wrong bytes would be stored.
 */
static enum input_result read_word(struct command_input *input, struct varve_slice line, size_t *at)
{
    bool is_quoted = line.data[*at] == '"' || line.data[*at] == '\'';
    const uint8_t delimiter = is_quoted ? line.data[*at] : ' ';
    if (is_quoted)
        (*at)++;
    size_t first = *at;
    while (*at < line.size && line.data[*at] != delimiter)
        (*at)++;
    size_t size = *at - first;
    if (!is_quoted)
        return add_span(input, first, size);
    if (memchr(line.data + first, '\\', size) != NULL)
        return refuse(input, INPUT_BROKEN, "Protocol error: escapes in quotes are not supported");

    /* The closing quote must exist, and be followed by a space or the end of the line. */
    (*at)++;
    if (*at > line.size || (*at < line.size && line.data[*at] != ' '))
        return refuse(input, INPUT_BROKEN, "Protocol error: unbalanced quotes");
    return add_span(input, first, size);
}

/* Parses an inline command of RESP: one line of words that are separated by spaces. */
static enum input_result read_inline(struct command_input *input, struct varve_slice bytes,
                                     const struct input_limits *limits)
{
    size_t end = 0;
    enum input_result result = find_line(input, bytes, INLINE_BYTES, &end);
    if (result == INPUT_BROKEN)
        return refuse(input, INPUT_BROKEN, "Protocol error: too big inline request");
    if (result != INPUT_COMPLETE)
        return result;

    if (is_from_browser(bytes))
        return INPUT_BROWSER;

    input->at = end + 1;
    if (end > 0 && bytes.data[end - 1] == '\r')
        end--;
    for (size_t at = 0; result == INPUT_COMPLETE && at < end; at++) {
        if (bytes.data[at] == ' ')
            continue;
        if (command_input_count(input) == limits->arguments)
            return refuse(input, INPUT_BROKEN, "Protocol error: too many arguments");
        result = read_word(input, varve_slice_of(bytes.data, end), &at);

        /* The first word is the command's name, which has no control characters. */
        if (result == INPUT_COMPLETE && command_input_count(input) == 1 &&
            is_binary(varve_slice_of(bytes.data, at)))
            return refuse(input, INPUT_BROKEN, "Protocol error: binary data instead of a command");
    }
    return result;
}

/* Parses a RESP command: an array of bulk strings, or else an inline command. */
static enum input_result read_resp(struct command_input *input, struct varve_slice bytes,
                                   const struct input_limits *limits)
{
    if (bytes.data[0] != '*')
        return read_inline(input, bytes, limits);
    enum input_result result = INPUT_COMPLETE;
    if (input->at == 0) /* otherwise an earlier call has read the number of arguments */
        result = read_length(input, bytes, '*', limits->arguments,
                             "Protocol error: invalid multibulk length", &input->wanted);
    while (result == INPUT_COMPLETE && input->wanted > 0)
        result = read_argument(input, bytes, limits);
    return result;
}

/* The line protocol. */

/* Parses the line PUT <key> <value_len>, and adds the key as an argument. The key ends at the last
 * space, because it may contain spaces. */
static enum input_result read_put(struct command_input *input, struct varve_slice line,
                                  const struct input_limits *limits)
{
    const size_t key_at = strlen("PUT ");
    size_t length_at = line.size;
    while (length_at > key_at && line.data[length_at - 1] != ' ')
        length_at--;
    if (length_at <= key_at ||
        !read_number(line.data + length_at, line.size - length_at, &input->size))
        return refuse(input, INPUT_BROKEN, "PUT needs a key and the length of its value");

    /* The value's length is known now. So a refusal can skip the value, and keep the connection. */
    const size_t key_size = length_at - 1 - key_at;
    if (key_size == 0 || key_size > VARVE_KEY_BYTES_MAX) {
        input->drop_bytes = input->size;
        return refuse(input, INPUT_REFUSED, "a key must be 1 to 4096 bytes long");
    }
    if (input->size > limits->argument_bytes) {
        input->drop_bytes = input->size;
        return refuse(input, INPUT_REFUSED, "the value is too large");
    }
    input->has_size = true;
    return add_span(input, key_at, key_size);
}

/* Returns the length of the command's name that the line begins with; 0: there is none. */
static size_t name_size(struct varve_slice line)
{
    static const char *const names[] = {"GET ", "PUT ", "DELETE "};
    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        const size_t size = strlen(names[i]);
        if (line.size >= size && memcmp(line.data, names[i], size) == 0)
            return size - 1;
    }
    return 0;
}

/* Parses the line of a command in the line protocol, and adds its name and key as arguments. For
 * PUT it sets `has_size`, because a value follows the line. */
static enum input_result read_first_line(struct command_input *input, struct varve_slice bytes,
                                         const struct input_limits *limits)
{
    const bool is_put = bytes.data[0] == 'P'; /* if it is a command at all */
    size_t end = 0;

    /* A line that is too long is skipped. That is not possible for PUT, whose value follows it. */
    enum input_result result = find_line(input, bytes, KEY_LINE_BYTES, &end);
    if (result == INPUT_BROKEN && name_size(bytes) > 0 && !is_put) {
        input->drops_line = true;
        return refuse(input, INPUT_REFUSED, LINE_TOO_LONG);
    }
    if (result != INPUT_COMPLETE)
        return result;

    input->at = end + 1;
    if (end > 0 && bytes.data[end - 1] == '\r') /* telnet ends its lines with CR LF */
        end--;
    const struct varve_slice line = varve_slice_of(bytes.data, end);
    if (end == 0) /* an empty line is a command without arguments */
        return INPUT_COMPLETE;
    if (is_from_browser(line))
        return INPUT_BROWSER;

    /* After a mistyped command the connection continues, but not after binary data. */
    const size_t word = name_size(line);
    if (word == 0)
        return refuse(input, is_binary(line) ? INPUT_BROKEN : INPUT_REFUSED, NO_COMMAND);
    result = add_span(input, 0, word);
    if (result != INPUT_COMPLETE)
        return result;
    if (is_put)
        return read_put(input, line, limits);
    return add_span(input, word + 1, end - word - 1); /* the rest of the line is the key */
}

/* Parses a command of the line protocol: its line, and for PUT the value that follows. */
static enum input_result read_line_command(struct command_input *input, struct varve_slice bytes,
                                           const struct input_limits *limits)
{
    if (!input->has_size) {
        enum input_result result = read_first_line(input, bytes, limits);
        if (result != INPUT_COMPLETE || !input->has_size)
            return result;
    }

    if (bytes.size - input->at < input->size)
        return INPUT_PARTIAL;
    size_t at = input->at;
    input->at += input->size;
    input->has_size = false;
    return add_span(input, at, input->size);
}

/* Detection of the protocol. */

/* Returns whether the line is a request line of HTTP: a method, a target and a version. */
static bool is_http_request_line(struct varve_slice line)
{
    static const char version[] = " HTTP/1.";
    size_t size = strlen(version);
    if (line.size > 0 && line.data[line.size - 1] == '\r')
        line.size--;
    return line.size > size + 1 && memcmp(line.data + line.size - size - 1, version, size) == 0;
}

/* Returns whether the line begins with a Redis command that selects RESP as the protocol. GET is
 * not among them, because it selects the line protocol. */
static bool is_inline_command(struct varve_slice line)
{
    static const char *const words[] = {
        "PING",   "ECHO",   "HELLO",   "AUTH",  "QUIT",    "INFO",     "TIME", "SELECT",
        "CLIENT", "CONFIG", "COMMAND", "SET",   "SETEX",   "SETNX",    "MSET", "DEL",
        "UNLINK", "EXPIRE", "INCR",    "MULTI", "FLUSHDB", "FLUSHALL",
    };
    for (size_t i = 0; i < ARRAY_COUNT(words); i++) {
        size_t size = strlen(words[i]);
        if (begins_any_case(line, words[i]) &&
            (line.size == size || line.data[size] == ' ' || line.data[size] == '\r'))
            return true;
    }
    return false;
}

/* Sets `input->grammar` by the first line of a connection. An empty line is skipped, and leaves it
 * undecided. Any other line must be a command: a client of another protocol can be made to send
 * bytes that an attacker has chosen, such as a browser in the ticket of a TLS hello. */
static enum input_result detect_protocol(struct command_input *input, struct varve_slice bytes)
{
    size_t end = 0;
    if (bytes.data[0] == '*') {
        input->grammar = INPUT_RESP;
        return INPUT_COMPLETE;
    }

    /* Refuse binary protocols, such as TLS, without waiting for the end of a line. */
    if (is_binary(varve_slice_of(bytes.data, 1))) {
        input->grammar = INPUT_LINE;
        return refuse(input, INPUT_BROKEN, NO_COMMAND);
    }

    enum input_result result = find_line(input, bytes, KEY_LINE_BYTES, &end);
    if (result == INPUT_PARTIAL)
        return result;

    /* The beginning of a line that is too long is enough to decide. */
    struct varve_slice line =
        varve_slice_of(bytes.data, result == INPUT_COMPLETE ? end : input->at);
    if (line.size == 0 || slice_is(line, "\r")) {
        input->at = end + 1;
        return INPUT_COMPLETE;
    }
    if (is_from_browser(line) || is_http_request_line(line))
        return INPUT_BROWSER;

    /* The line is then parsed again, by its grammar. */
    input->grammar = is_inline_command(line) ? INPUT_RESP : INPUT_LINE;
    input->at = 0;
    if (input->grammar == INPUT_RESP)
        return INPUT_COMPLETE;
    if (name_size(line) == 0)
        return refuse(input, INPUT_BROKEN, NO_COMMAND);
    return result; /* INPUT_BROKEN if the line is too long */
}

enum input_result command_input_read(struct command_input *input, struct varve_slice bytes,
                                     const struct input_limits *limits)
{
    enum input_result result = INPUT_COMPLETE;
    if (input->is_complete)
        return result;
    if (bytes.size == 0)
        return INPUT_PARTIAL;
    if (input->grammar == INPUT_UNDECIDED)
        result = detect_protocol(input, bytes);

    /* After an empty first line the protocol is still undecided, and that line is the command. */
    if (result == INPUT_COMPLETE && input->grammar == INPUT_RESP)
        result = read_resp(input, bytes, limits);
    else if (result == INPUT_COMPLETE && input->grammar == INPUT_LINE)
        result = read_line_command(input, bytes, limits);
    input->is_complete = result == INPUT_COMPLETE;
    return result;
}

void command_input_next(struct command_input *input)
{
    input->is_complete = false;
    input->at = 0;
    input->wanted = 0;
    input->has_size = false;
    buf_clear(&input->spans);
}

size_t command_input_drop(struct command_input *input, struct varve_slice bytes)
{
    size_t size = bytes.size;
    if (input->drops_line) {
        const uint8_t *end = size > 0 ? memchr(bytes.data, '\n', size) : NULL;
        input->drops_line = end == NULL;
        return end != NULL ? (size_t)(end - bytes.data) + 1 : size;
    }
    size = min_u64(size, input->drop_bytes);
    input->drop_bytes -= size;
    return size;
}

size_t command_input_missing(const struct command_input *input, size_t available)
{
    size_t end = input->has_size ? input->at + input->size : 0;
    return left_of(end, available);
}

void command_input_deinit(struct command_input *input)
{
    buf_deinit(&input->spans);
}
