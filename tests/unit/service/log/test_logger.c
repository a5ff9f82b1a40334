/* The log: written lines can be parsed, and logged data cannot forge lines. */
#include "support.h"

#include <jansson.h>
#include <stdio.h>
#include <unistd.h>

#include "os/clock.h"
#include "service/log/logger.h"
#include "service/log/writer.h"

struct scene {
    struct logger logger;
    int read_fd;
    char text[2 * LOGGER_LINE_BYTES];
};

static void scene_init(struct scene *scene, enum config_log_format format)
{
    int fds[2];
    memset(scene, 0, sizeof *scene);
    ck_assert_int_eq(pipe(fds), 0);
    scene->read_fd = fds[0];
    scene->logger = (struct logger){fds[1], VARVE_LOG_DEBUG, format};
}

/* Closes the log's pipe and returns what was written. */
static const char *close_and_read_log(struct scene *scene)
{
    close(scene->logger.fd);
    ssize_t size = read(scene->read_fd, scene->text, sizeof scene->text - 1);
    ck_assert_int_ge(size, 0);
    close(scene->read_fd);
    return scene->text;
}

/* The message has a newline, an ANSI color, a backslash, invalid UTF-8, the control U+009B and
 * the right-to-left override U+202E. Only its accented letter stays as it is. */
TEST(text_log_escapes_what_could_forge_a_line_or_control_a_terminal)
{
    struct scene scene;
    scene_init(&scene, CONFIG_LOG_TEXT);

    logger_log(&scene.logger, VARVE_LOG_WARNING,
               "a\nforged \x1b[31m\\ \xff line \xc3\xa9"
               "\xc2\x9b\xe2\x80\xae");

    const char *text = close_and_read_log(&scene);
    ck_assert_ptr_nonnull(strstr(text, "Z warning a\\x0aforged \\x1b[31m\\x5c \\xff line \xc3\xa9"
                                       "\\xc2\\x9b\\xe2\\x80\\xae\n"));
    ck_assert_ptr_eq(strchr(text, '\n'), text + strlen(text) - 1); /* a single line */
}

TEST(json_log_line_gives_back_the_exact_message)
{
    struct scene scene;
    scene_init(&scene, CONFIG_LOG_JSON);

    logger_log(&scene.logger, VARVE_LOG_ERROR, "a\n\"b\" \\ \x01");

    json_t *line = json_loads(close_and_read_log(&scene), 0, NULL);
    ck_assert_ptr_nonnull(line);
    ck_assert_str_eq(json_string_value(json_object_get(line, "level")), "error");
    ck_assert_str_eq(json_string_value(json_object_get(line, "message")), "a\n\"b\" \\ \x01");
    json_decref(line);
}

TEST(lines_below_the_configured_level_are_left_out)
{
    struct scene scene;
    scene_init(&scene, CONFIG_LOG_TEXT);
    scene.logger.level = VARVE_LOG_WARNING;

    logger_log(&scene.logger, VARVE_LOG_INFO, "left out");
    logger_print(&scene.logger, VARVE_LOG_INFO, "left %s", "out");
    logger_print(&scene.logger, VARVE_LOG_WARNING, "number %d", 7);

    const char *text = close_and_read_log(&scene);
    ck_assert_ptr_null(strstr(text, "left"));
    ck_assert_ptr_nonnull(strstr(text, "warning number 7\n"));
}

TEST(truncated_json_line_is_still_valid_json)
{
    char message[3 * LOGGER_LINE_BYTES];
    memset(message, '\x01', sizeof message - 1); /* each byte is escaped as \u0001 */
    message[sizeof message - 1] = '\0';
    struct scene scene;
    scene_init(&scene, CONFIG_LOG_JSON);

    logger_log(&scene.logger, VARVE_LOG_INFO, message);

    const char *text = close_and_read_log(&scene);
    ck_assert_uint_le(strlen(text), LOGGER_LINE_BYTES);
    json_t *line = json_loads(text, 0, NULL);
    ck_assert_ptr_nonnull(line);
    json_decref(line);
}

TEST(request_line_with_oversized_fields_is_valid_json_and_keeps_its_numbers)
{
    char target[1000];
    memset(target, '\n', sizeof target);
    struct scene scene;
    scene_init(&scene, CONFIG_LOG_JSON);

    /* Once they are escaped, these texts are far too long for one line. */
    char text[LOGGER_LINE_BYTES] = "";
    memset(text, '"', sizeof text - 1);
    const struct varve_slice bytes = varve_slice_of(target, sizeof target);
    const struct logger_request request = {
        .access = {.id = L("id-\"1\""),
                   .target = bytes,
                   .method = text,
                   .peer = text,
                   .outcome = text,
                   .token = text,
                   .status = 404,
                   .revision = INT64_MAX},
        .keys = {&bytes, 1},
        .bytes_in = INT64_MAX,
        .bytes_out = INT64_MAX,
        .duration_us = 3,
        .is_slow = true,
    };

    logger_request(&scene.logger, &request);

    json_t *line = json_loads(close_and_read_log(&scene), 0, NULL);
    ck_assert_ptr_nonnull(line);
    ck_assert_str_eq(json_string_value(json_object_get(line, "request_id")), "id-\"1\"");
    ck_assert_int_eq(json_integer_value(json_object_get(line, "status")), 404);
    ck_assert_int_eq(json_integer_value(json_object_get(line, "duration_us")), 3);
    ck_assert_int_eq(json_string_value(json_object_get(line, "target"))[0], '\n');
    json_decref(line);
}

static const struct logger_audit refused_audit = {
    .access = {.id = {(const uint8_t *)"id \"1\"", 6},
               .target = {(const uint8_t *)"/admin/\nflush", 13},
               .method = "POST",
               .token = "ops",
               .peer = "[::1]:99",
               .outcome = "insufficient_scope",
               .status = 403},
    .is_refusal = true,
};

TEST(text_audit_line_is_written_at_any_level_and_cannot_be_forged)
{
    struct scene scene;
    scene_init(&scene, CONFIG_LOG_TEXT);
    scene.logger.level = VARVE_LOG_ERROR; /* audit lines ignore the level */
    struct logger_audit audit = refused_audit;
    audit.access.id = L("id \"1\" status=200"); /* would forge a field if not escaped */

    logger_audit(&scene.logger, &audit);

    /* The other fields are those of refused_audit, whose target has a newline. */
    ck_assert_ptr_nonnull(strstr(close_and_read_log(&scene),
                                 "Z warning audit method=POST target=/admin/\\x0aflush token=ops "
                                 "peer=[::1]:99 outcome=insufficient_scope status=403 "
                                 "request_id=id\\x20\"1\"\\x20status=200\n"));
}

TEST(json_audit_line_with_an_oversized_method_keeps_its_other_fields)
{
    struct scene scene;
    static char long_method[4096];
    memset(long_method, '"', sizeof long_method - 1);
    struct logger_audit audit = refused_audit;
    audit.access.id = L("id \"1\"");
    audit.access.method = long_method;
    scene_init(&scene, CONFIG_LOG_JSON);

    logger_audit(&scene.logger, &audit);

    json_t *line = json_loads(close_and_read_log(&scene), 0, NULL);
    ck_assert_ptr_nonnull(line);
    ck_assert_str_eq(json_string_value(json_object_get(line, "message")), "audit");
    ck_assert_str_eq(json_string_value(json_object_get(line, "request_id")), "id \"1\"");
    ck_assert_int_eq(json_integer_value(json_object_get(line, "status")), audit.access.status);
    json_decref(line);
}

static atomic_int blocked_fd = -1;
static atomic_bool has_blocked;

ssize_t __real_write(int fd, const void *data, size_t size);
ssize_t __wrap_write(int fd, const void *data, size_t size);

/* Blocks although poll has reported room, as if another process had filled the pipe. */
ssize_t __wrap_write(int fd, const void *data, size_t size)
{
    while (fd == atomic_load(&blocked_fd)) {
        atomic_store(&has_blocked, true);
        sleep_us(1000);
    }
    return __real_write(fd, data, size);
}

/* If the writer's thread is stuck in write(), stopping abandons it. The thread still reads
 * `logger.writer` when it reports dropped lines, so that pointer must stay. */
TEST(writer_that_cannot_stop_in_time_stays_valid_and_finishes_its_line)
{
    static struct scene scene; /* static: the thread may outlive the test */
    scene_init(&scene, CONFIG_LOG_TEXT);
    atomic_store(&blocked_fd, scene.logger.fd); /* write() now blocks on the log */
    ck_ok(logger_start_writer(&scene.logger));
    logger_log(&scene.logger, VARVE_LOG_INFO, "late");
    while (!atomic_load(&has_blocked))
        sleep_us(1000);

    logger_stop_writer(&scene.logger, /* timeout_ms */ 0);
    atomic_store(&blocked_fd, -1); /* write() continues */

    ck_assert_ptr_nonnull(scene.logger.writer);
    ck_assert(log_writer_flush(scene.logger.writer, /* timeout_ms */ 60000));
    ck_assert_ptr_nonnull(strstr(close_and_read_log(&scene), "info late\n"));
}
