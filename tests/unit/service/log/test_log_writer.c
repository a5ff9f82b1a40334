/* Neither writing a log line nor stopping the writer hangs if the log's reader stalls. */
#include "service/log/writer.h"

#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <unistd.h>

#include "os/sync.h"
#include "service/log/logger.h"
#include "support.h"

#define LINE_BYTES 1000
#define LOG_TIMEOUT_MS 30000

struct scene {
    int read_fd, write_fd;
    struct log_writer *writer;
    _Atomic uint64_t told;
};

static void on_lost(void *context, uint64_t count)
{
    struct scene *scene = context;
    atomic_fetch_add(&scene->told, count);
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

static void put_line(struct scene *scene, unsigned number, bool is_important)
{
    char line[LINE_BYTES + 1];
    snprintf(line, sizeof line, "%0*u\n", LINE_BYTES - 1, number);
    log_writer_put(scene->writer, line, LINE_BYTES, is_important);
}

/* Writes lines, numbered from `first`, until the writer has dropped ten more. Returns the next
 * unused line number. */
static unsigned fill(struct scene *scene, unsigned first, bool is_important)
{
    uint64_t before = log_writer_dropped(scene->writer);
    while (log_writer_dropped(scene->writer) < before + 10)
        put_line(scene, first++, is_important);
    return first;
}

/* Reads `count` lines and checks that they are complete and in order. Returns `count`. */
static unsigned read_lines(struct scene *scene, unsigned count)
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
    return lines;
}

TEST(test_stalled_reader)
{
    struct scene scene;
    scene_init(&scene);
    unsigned count = fill(&scene, 0, false);
    ck_assert(!log_writer_flush(scene.writer, 0));
    uint64_t dropped = log_writer_dropped(scene.writer);
    ck_assert_uint_eq(dropped, 10);
    ck_assert_uint_eq(read_lines(&scene, count - 10), count - 10);
    ck_assert(log_writer_flush(scene.writer, LOG_TIMEOUT_MS));
    ck_assert_uint_eq(atomic_load(&scene.told), 10);
    put_line(&scene, count, false);
    ck_assert_uint_eq(read_lines(&scene, 1), 1);
    scene_deinit(&scene);
}

TEST(test_space_for_important_lines)
{
    struct scene scene;
    scene_init(&scene);
    unsigned count = fill(&scene, 0, false);
    put_line(&scene, count, true);
    ck_assert_uint_eq(log_writer_dropped(scene.writer), 10);
    ck_assert_uint_eq(read_lines(&scene, count - 10 + 1), count - 10 + 1);
    scene_deinit(&scene);
}

TEST(test_end_without_a_reader)
{
    struct scene scene;
    scene_init(&scene);
    (void)fill(&scene, 0, true);
    log_writer_free(scene.writer, 10);
    close(scene.read_fd);
    close(scene.write_fd);
}

static void *read_all(void *context)
{
    struct scene *scene = context;
    (void)read_lines(scene, 150);
    return NULL;
}

TEST(test_end_waits_for_a_reader)
{
    struct scene scene;
    pthread_t reader;
    scene_init(&scene);
    for (unsigned i = 0; i < 150; i++) /* more than the pipe holds */
        put_line(&scene, i, false);
    ck_assert_int_eq(pthread_create(&reader, NULL, read_all, &scene), 0);
    log_writer_free(scene.writer, LOG_TIMEOUT_MS);
    scene.writer = NULL;
    close(scene.write_fd); /* if the reader is still waiting, it gets EOF */
    ck_assert_int_eq(pthread_join(reader, NULL), 0);
    close(scene.read_fd);
}

/* The reader is gone: all lines are dropped, and nothing waits. */
TEST(test_closed_reader)
{
    struct scene scene;
    scene_init(&scene);
    close(scene.read_fd);
    scene.read_fd = -1;
    for (unsigned i = 0; i < 100; i++)
        put_line(&scene, i, true);
    ck_assert(log_writer_flush(scene.writer, LOG_TIMEOUT_MS));
    ck_assert_uint_eq(log_writer_dropped(scene.writer), 100);
    scene_deinit(&scene);
}

/* A parent process may leave the descriptor non-blocking, so that writes to a full pipe fail with
 * EAGAIN. No line may be lost because of that. */
TEST(test_non_blocking_descriptor)
{
    struct scene scene;
    scene_init(&scene);
    ck_assert_int_eq(fcntl(scene.write_fd, F_SETFL, O_NONBLOCK), 0);
    for (unsigned i = 0; i < 150; i++)
        put_line(&scene, i, true);
    ck_assert_uint_eq(read_lines(&scene, 150), 150);
    ck_assert_uint_eq(log_writer_dropped(scene.writer), 0);
    scene_deinit(&scene);
}

TEST(test_limit)
{
    struct log_limit limit = {0};
    const uint64_t begin = 5, over = begin + LOG_LIMIT_WINDOW_MS;
    for (unsigned i = 0; i < LOG_LIMIT_LINES; i++)
        ck_assert(log_limit_passes(&limit, begin + i));
    for (unsigned i = 0; i < 7; i++)
        ck_assert(!log_limit_passes(&limit, over - 1));
    ck_assert_uint_eq(log_limit_take_left_out(&limit, over - 1), 0);
    ck_assert_uint_eq(log_limit_take_left_out(&limit, over), 7);
    ck_assert_uint_eq(log_limit_take_left_out(&limit, over), 0);
    ck_assert(log_limit_passes(&limit, over));
}

int main(void)
{
    signal(SIGPIPE, SIG_IGN);
    return suite_run(NULL, NULL);
}
