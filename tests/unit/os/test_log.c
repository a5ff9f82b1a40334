/* The log callback gets one line of limited length without control bytes, whatever the arguments
 * contain. */
#include <stdio.h>
#include <string.h>

#include "os/log.h"
#include "suite.h"

struct seen {
    int lines;
    enum varve_log_level level;
    char text[2048];
};

static void record_line(void *context, enum varve_log_level level, const char *text)
{
    struct seen *seen = context;
    seen->lines++;
    seen->level = level;
    snprintf(seen->text, sizeof seen->text, "%s", text);
}

TEST(callback_gets_the_level_and_the_formatted_line)
{
    struct seen seen = {0};
    struct log log = {.write = record_line, .context = &seen};

    log_write(&log, VARVE_LOG_WARNING, "%s at %d", "damage", 42);

    ck_assert_int_eq(seen.lines, 1);
    ck_assert_int_eq(seen.level, VARVE_LOG_WARNING);
    ck_assert_str_eq(seen.text, "damage at 42");
}

TEST(control_bytes_become_question_marks_and_utf8_is_kept)
{
    struct seen seen = {0};
    struct log log = {.write = record_line, .context = &seen};

    log_write(&log, VARVE_LOG_INFO, "a%sb", "\n\x1b[31m\t\x7f\xc3\xbc");

    /* Newline, escape, tab and DEL are replaced. The last two bytes are a u with an umlaut. */
    ck_assert_str_eq(seen.text, "a??[31m??\xc3\xbc"
                                "b");
}

TEST(long_line_is_truncated_to_the_limit)
{
    const size_t line_bytes_max = 1024; /* LOG_LINE_BYTES_MAX in os/log.c */
    struct seen seen = {0};
    struct log log = {.write = record_line, .context = &seen};
    char text[2000];
    memset(text, 'x', sizeof text - 1);
    text[sizeof text - 1] = '\0';

    log_write(&log, VARVE_LOG_INFO, "%s", text);

    ck_assert_int_eq(seen.lines, 1);
    ck_assert_uint_eq(strlen(seen.text), line_bytes_max);
}

TEST(logging_without_a_callback_does_not_crash)
{
    struct log log = {0};
    log_write(&log, VARVE_LOG_ERROR, "nobody hears");
    log_write(NULL, VARVE_LOG_ERROR, "nobody hears");
}
