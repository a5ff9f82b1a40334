/* Neither writing a log line nor stopping the writer hangs if the log's reader stalls. */
#include "service/log/writer.h"

#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <unistd.h>

#include "os/mutex.h"
#include "service/log/logger.h"
#include "support.h"

#define LINE_BYTES 1000
#define LOG_TIMEOUT_MS 30000 /* only a failing test waits this long */
#define DROPPED_LINES 10
#define MORE_THAN_THE_PIPE_HOLDS 150 /* lines; they do fit into the writer's queue */

enum importance { ORDINARY, IMPORTANT };

/* A writer whose log is a pipe. Nothing reads from it unless the test does. */
struct scene {
    int read_fd, write_fd;
    struct log_writer *writer;
    _Atomic uint64_t reported_lost;
};

static void on_lost(void *context, uint64_t count)
{
    struct scene *scene = context;
    atomic_fetch_add(&scene->reported_lost, count);
}

static void scene_init(struct scene *scene)
{
    int fds[2];
    *scene = (struct scene){0};
    ck_assert_int_eq(pipe(fds), 0);
    scene->read_fd = fds[0];
    scene->write_fd = fds[1];
    ck_ok(log_writer_new(scene->write_fd, on_lost, scene, &scene->writer));
}

static void scene_deinit(struct scene *scene)
{
    log_writer_free(scene->writer, LOG_TIMEOUT_MS);
    close(scene->read_fd);
    close(scene->write_fd);
}

static void put_line(struct scene *scene, unsigned number, enum importance importance)
{
    char line[LINE_BYTES + 1];
    snprintf(line, sizeof line, "%0*u\n", LINE_BYTES - 1, number);
    log_writer_put(scene->writer, line, LINE_BYTES, importance == IMPORTANT);
}

/* Writes lines, numbered from `first`, until the writer has dropped DROPPED_LINES more. Returns the
 * next unused line number. */
static unsigned put_lines_until_some_are_dropped(struct scene *scene, unsigned first,
                                                 enum importance importance)
{
    uint64_t before = log_writer_dropped(scene->writer);
    while (log_writer_dropped(scene->writer) < before + DROPPED_LINES)
        put_line(scene, first++, importance);
    return first;
}

/* Reads `count` lines and checks that they are complete and in order. */
static void expect_whole_lines_in_order(struct scene *scene, unsigned count)
{
    char line[LINE_BYTES + 1] = "";
    unsigned lines = 0;
    long last = -1;
    for (; lines < count; lines++) {
        for (size_t size = 0; size < LINE_BYTES;) {
            ssize_t part = read(scene->read_fd, line + size, LINE_BYTES - size);
            ck_assert_int_gt(part, 0);
            size += (size_t)part;
        }
        ck_assert_int_eq(line[LINE_BYTES - 1], '\n');
        long number = strtol(line, NULL, 10);
        ck_assert_int_gt(number, last);
        last = number;
    }
}

TEST(lines_are_dropped_while_the_reader_stalls_and_reported_when_it_continues)
{
    struct scene scene;
    scene_init(&scene);

    unsigned count = put_lines_until_some_are_dropped(&scene, /* first */ 0, ORDINARY);
    ck_assert(!log_writer_flush(scene.writer, /* timeout_ms */ 0));
    uint64_t dropped = log_writer_dropped(scene.writer);
    ck_assert_uint_eq(dropped, DROPPED_LINES);

    expect_whole_lines_in_order(&scene, count - DROPPED_LINES);
    ck_assert(log_writer_flush(scene.writer, LOG_TIMEOUT_MS));
    ck_assert_uint_eq(atomic_load(&scene.reported_lost), DROPPED_LINES);

    /* New lines get through again. */
    put_line(&scene, count, ORDINARY);
    expect_whole_lines_in_order(&scene, 1);
    scene_deinit(&scene);
}

/* The last quarter of the queue is reserved for important lines. */
TEST(important_line_fits_when_ordinary_ones_are_dropped)
{
    struct scene scene;
    scene_init(&scene);
    unsigned count = put_lines_until_some_are_dropped(&scene, /* first */ 0, ORDINARY);

    put_line(&scene, count, IMPORTANT);

    ck_assert_uint_eq(log_writer_dropped(scene.writer), DROPPED_LINES);
    expect_whole_lines_in_order(&scene, count - DROPPED_LINES + 1);
    scene_deinit(&scene);
}

/* The pipe is full and nobody reads it. If the timeout did not work, this test would hang. */
TEST(freeing_gives_up_after_its_timeout_if_the_reader_stalls)
{
    struct scene scene;
    scene_init(&scene);
    (void)put_lines_until_some_are_dropped(&scene, /* first */ 0, IMPORTANT);

    log_writer_free(scene.writer, /* timeout_ms */ 10);

    close(scene.read_fd);
    close(scene.write_fd);
}

static void *expect_all_lines_in_thread(void *context)
{
    struct scene *scene = context;
    expect_whole_lines_in_order(scene, MORE_THAN_THE_PIPE_HOLDS);
    return NULL;
}

TEST(freeing_waits_until_a_slow_reader_has_got_all_lines)
{
    struct scene scene;
    pthread_t reader;
    scene_init(&scene);
    for (unsigned i = 0; i < MORE_THAN_THE_PIPE_HOLDS; i++)
        put_line(&scene, i, ORDINARY);

    ck_assert_int_eq(pthread_create(&reader, NULL, expect_all_lines_in_thread, &scene), 0);
    log_writer_free(scene.writer, LOG_TIMEOUT_MS);
    scene.writer = NULL;

    /* The reader fails the test unless it gets every line. */
    close(scene.write_fd); /* if the reader is still waiting, it gets EOF */
    ck_assert_int_eq(pthread_join(reader, NULL), 0);
    close(scene.read_fd);
}

/* The reader is gone: all lines are dropped, and nothing waits. */
TEST(lines_are_dropped_without_waiting_if_the_reader_is_gone)
{
    const unsigned lines = 100;
    struct scene scene;
    scene_init(&scene);
    close(scene.read_fd);
    scene.read_fd = -1;

    for (unsigned i = 0; i < lines; i++)
        put_line(&scene, i, IMPORTANT);

    ck_assert(log_writer_flush(scene.writer, LOG_TIMEOUT_MS));
    ck_assert_uint_eq(log_writer_dropped(scene.writer), lines);
    scene_deinit(&scene);
}

/* A parent process may leave the descriptor non-blocking, so that writes to a full pipe fail with
 * EAGAIN. No line may be lost because of that. */
TEST(no_line_is_lost_on_a_full_non_blocking_pipe)
{
    struct scene scene;
    scene_init(&scene);
    ck_assert_int_eq(fcntl(scene.write_fd, F_SETFL, O_NONBLOCK), 0);

    for (unsigned i = 0; i < MORE_THAN_THE_PIPE_HOLDS; i++)
        put_line(&scene, i, IMPORTANT);

    expect_whole_lines_in_order(&scene, MORE_THAN_THE_PIPE_HOLDS);
    ck_assert_uint_eq(log_writer_dropped(scene.writer), 0);
    scene_deinit(&scene);
}

TEST(rate_limit_leaves_out_excess_lines_and_counts_them_when_its_window_ends)
{
    struct log_limit limit = {0};
    const unsigned excess = 7;
    const uint64_t begin_ms = 5, end_ms = begin_ms + LOG_LIMIT_WINDOW_MS;

    for (unsigned i = 0; i < LOG_LIMIT_LINES; i++)
        ck_assert(log_limit_passes(&limit, begin_ms + i));
    for (unsigned i = 0; i < excess; i++)
        ck_assert(!log_limit_passes(&limit, end_ms - 1));

    /* The count is handed out once, and not before the end of the window. */
    ck_assert_uint_eq(log_limit_take_left_out(&limit, end_ms - 1), 0);
    ck_assert_uint_eq(log_limit_take_left_out(&limit, end_ms), excess);
    ck_assert_uint_eq(log_limit_take_left_out(&limit, end_ms), 0);
    ck_assert(log_limit_passes(&limit, end_ms));
}

int main(void)
{
    signal(SIGPIPE, SIG_IGN);
    return suite_run(NULL, NULL);
}
