/* A node fetches from a peer that serves its checkpoints on a socket, honestly or not. */
#include <arpa/inet.h>
#include <stdio.h>
#include <string.h>
#include <sys/sendfile.h>
#include <unistd.h>

#include <varve/varve.h>

#include "cluster/replication/checkpoints.h"
#include "cluster/replication/snapshot_transfer.h"
#include "format/replica.h"
#include "must.h"
#include "os/env.h"
#include "suite.h"
#include "tmpdir.h"

#define TABLE_BYTES 200000u

enum lie { HONEST, SHORT_FILE, LONG_FILE, OTHER_BYTES, SILENCE };

static struct {
    struct tmpdir dir;
    char data_dir[300], new_dir[300], url[40];
    struct varve_db *db;
    struct checkpoints checkpoints;
    int listener;
    pthread_t thread;
    _Atomic int lie;              /* about the manifest, which comes last */
    _Atomic(const char *) list;   /* replaces the true one */
    _Atomic(const char *) delays; /* for each request in turn: 'h' hangs, 'b' is busy */
    atomic_bool stop_requested;
    _Atomic uint64_t bytes;
    struct snapshot_transfer transfer;
} peer;

static void file_send(int fd, const char *id, const char *name)
{
    static const char zeros[4096];
    const enum lie lie = name[0] == 'm' ? peer.lie : HONEST;
    int file = -1;
    uint64_t bytes = 0;
    if (checkpoints_open_file(&peer.checkpoints, varve_slice_str(id), varve_slice_str(name), &file,
                              &bytes) != VARVE_OK)
        return;
    bytes += (uint64_t)((lie == LONG_FILE) - (lie == SHORT_FILE));
    dprintf(fd, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %" PRIu64 "\r\n\r\n",
            bytes);
    if (lie == SILENCE) {
        peer.stop_requested = true;
        (void)!read(fd, &(char){0}, 1);
    } else if (lie == LONG_FILE || lie == OTHER_BYTES) {
        (void)!write(fd, zeros, bytes);
    } else {
        must(sendfile(fd, file, NULL, bytes) == (ssize_t)bytes);
    }
    close(file);
}

/* Does what is next in `peer.delays`. False: nothing is, so the request is to be served. */
static bool request_delay(int fd)
{
    const char *next = peer.delays;
    if (next == NULL || *next == '\0')
        return false;

    peer.delays = next + 1;
    if (*next == 'b')
        dprintf(fd, "HTTP/1.1 503 Busy\r\nConnection: close\r\n\r\n{\"code\":\"busy\"}");
    else
        (void)!read(fd, &(char){0}, 1); /* until the node gives up */
    return true;
}

static void *serve(void *unused)
{
    for (int fd = 0; (fd = accept(peer.listener, NULL, NULL)) >= 0; close(fd)) {
        char request[1024] = "", id[40], name[40];
        struct buf json = {0};
        must(read(fd, request, sizeof request - 1) > 0);
        if (sscanf(request, "GET /admin/cluster/checkpoint/%39[^/]/%39s", id, name) == 2) {
            file_send(fd, id, name);
            continue;
        }
        if (request_delay(fd))
            continue;
        checkpoints_expire(&peer.checkpoints, UINT64_MAX);
        must_ok(peer.list != NULL ? buf_append_slice(&json, varve_slice_str(peer.list))
                                  : checkpoints_create(&peer.checkpoints, peer.db, &json, NULL));
        dprintf(fd, "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n%.*s", (int)json.size, json.data);
        buf_deinit(&json);
    }
    return NULL;
}

static enum varve_status store_open(const char *path, bool creates, struct varve_db **ret_db)
{
    struct varve_options options;
    varve_options_init(&options);
    options.replica = true;
    options.create_if_missing = creates;
    options.compression = options.compression_bottom = VARVE_COMPRESSION_NONE;
    return varve_open(path, &options, ret_db, NULL);
}

static void setup(void)
{
    static const struct log log;
    static const char value[TABLE_BYTES];
    struct sockaddr_in address = {AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    struct varve_stats stats;

    memset(&peer, 0, sizeof peer);
    tmpdir_make(&peer.dir);
    strcpy(peer.data_dir, tmpdir_path(&peer.dir, "peer"));
    strcpy(peer.new_dir, tmpdir_path(&peer.dir, "new"));
    ck_ok(store_open(peer.data_dir, true, &peer.db));
    ck_ok(varve_put(peer.db, varve_slice_str("a"), varve_slice_of(value, sizeof value),
                    VARVE_SYNC_OFF, NULL));
    ck_ok(varve_replica_begin(peer.db));
    ck_ok(varve_apply(peer.db, &(struct varve_position){1}, NULL, 0));
    checkpoints_init(&peer.checkpoints, peer.data_dir, &log);
    peer.listener = socket(AF_INET, SOCK_STREAM, 0);
    must(bind(peer.listener, (void *)&address, sizeof address) == 0 &&
         listen(peer.listener, 4) == 0);
    must(getsockname(peer.listener, (void *)&address, &(socklen_t){sizeof address}) == 0);
    snprintf(peer.url, sizeof peer.url, "http://127.0.0.1:%u", ntohs(address.sin_port));
    ck_ok(thread_start(&peer.thread, serve, NULL));
    varve_stats_read(peer.db, &stats);
    peer.transfer = (struct snapshot_transfer){
        peer.url, "", "", peer.new_dir, stats.history, &peer.stop_requested, &peer.bytes};
    peer.transfer.log = &log;
}

static void teardown(void)
{
    shutdown(peer.listener, SHUT_RDWR);
    pthread_join(peer.thread, NULL);
    close(peer.listener);
    checkpoints_deinit(&peer.checkpoints);
    ck_ok(varve_close(peer.db));
    ck_ok(varve_destroy(peer.data_dir, NULL));
    ck_assert_int_ne(access(peer.data_dir, F_OK), 0);
    tmpdir_remove(&peer.dir);
}

/* Fetches the store, and returns whether its table had to be downloaded. */
static bool fetch_and_check(void)
{
    struct varve_error error = {0};
    struct varve_db *db = NULL;
    struct varve_position position = {0};
    struct varve_value value = {0};

    ck_status(store_open(peer.new_dir, false, &db), VARVE_NOT_FOUND);
    peer.bytes = 0;
    ck_assert_msg(snapshot_transfer_run(&peer.transfer, &error) == VARVE_OK, "%s", error.text);
    ck_ok(store_open(peer.new_dir, false, &db));
    ck_status(snapshot_transfer_run(&peer.transfer, NULL), VARVE_LOCKED);
    ck_assert(varve_replica_position(db, &position, NULL) && position.version == 1);
    ck_ok(varve_get(db, varve_slice_str("a"), NULL, &value));
    ck_assert(value.revision == 1 && value.data.size == TABLE_BYTES);
    varve_value_release(&value);
    ck_ok(varve_close(db));
    ck_status(snapshot_transfer_run(&peer.transfer, NULL), VARVE_INVALID);
    return peer.bytes > TABLE_BYTES;
}

static enum varve_status table_damage(void *dir, const char *name)
{
    char path[400];
    snprintf(path, sizeof path, "%s/%s", (const char *)dir, name);
    FILE *file = strstr(name, ".sst") != NULL ? fopen(path, "r+") : NULL;
    if (file != NULL)
        must(fseek(file, 1000, SEEK_SET) == 0 && fputc(1, file) == 1 && fclose(file) == 0);
    return VARVE_OK;
}

TEST(the_tables_of_a_discarded_store_are_kept_if_they_match)
{
    struct varve_db *db = NULL;
    ck_ok(snapshot_transfer_probe(&peer.transfer, NULL));
    ck_assert(fetch_and_check());
    ck_ok(snapshot_transfer_discard_store(peer.new_dir, NULL));
    ck_status(varve_open(peer.new_dir, NULL, &db, NULL), VARVE_INVALID);
    ck_assert(!fetch_and_check());
    ck_ok(snapshot_transfer_discard_store(peer.new_dir, NULL));
    ck_ok(env_list(env_posix(), peer.new_dir, table_damage, peer.new_dir));
    ck_assert(fetch_and_check());
}

TEST_LOOP(a_failed_fetch_leaves_no_store_and_is_continued, SHORT_FILE, SILENCE + 1)
{
    peer.lie = _i;
    ck_status(snapshot_transfer_run(&peer.transfer, NULL),
              _i == SILENCE ? VARVE_CANCELLED : VARVE_CORRUPT);
    peer.lie = HONEST;
    peer.stop_requested = false;
    ck_assert(!fetch_and_check());
}

/* The damage would be found by whoever reads the table again. */
static bool damage_after_the_first_round(void *rounds)
{
    if (++*(unsigned *)rounds > 1)
        return false;
    must_ok(env_list(env_posix(), peer.new_dir, table_damage, peer.new_dir));
    must_ok(varve_apply(peer.db, &(struct varve_position){2}, NULL, 0));
    return true;
}

TEST(a_further_round_does_not_read_the_tables_of_the_last_one)
{
    struct varve_db *db = NULL;
    struct varve_position position = {0};
    unsigned rounds = 0;
    peer.transfer.is_too_old = damage_after_the_first_round;
    peer.transfer.context = &rounds;
    ck_ok(snapshot_transfer_run(&peer.transfer, NULL));
    ck_assert_uint_lt(peer.bytes, 2 * TABLE_BYTES);

    ck_ok(store_open(peer.new_dir, false, &db));
    ck_assert(varve_replica_position(db, &position, NULL) && position.version == 2);
    ck_ok(varve_close(db));
}

TEST(a_checkpoint_does_not_read_the_tables_of_one_that_is_still_there)
{
    struct buf json = {0};
    ck_ok(checkpoints_create(&peer.checkpoints, peer.db, &json, NULL));
    ck_ok(env_list(env_posix(), peer.data_dir, table_damage, peer.data_dir));
    ck_ok(checkpoints_create(&peer.checkpoints, peer.db, &json, NULL));
    ck_assert_uint_eq(peer.checkpoints.mu.all[1].list.files[0].crc,
                      peer.checkpoints.mu.all[0].list.files[0].crc);

    checkpoints_expire(&peer.checkpoints, UINT64_MAX);
    ck_status(checkpoints_create(&peer.checkpoints, peer.db, &json, NULL), VARVE_CORRUPT);
    buf_deinit(&json);
}

/* The node's own position in `peer.delays`. The peer's thread may be behind on a busy machine. */
static const char *expected_delays;

/* Waits briefly for a request that is going to hang, and otherwise as long as usual. */
static void wait_choose(void *unused)
{
    peer.transfer.wait_ms = *expected_delays == 'h' ? 100 : 0;
    if (*expected_delays != '\0')
        expected_delays++;
}

TEST(a_node_stays_with_a_peer_that_is_at_work_on_a_checkpoint)
{
    peer.transfer.before_request = wait_choose;
    peer.delays = expected_delays = "hbh";
    ck_ok(snapshot_transfer_probe(&peer.transfer, NULL));
    ck_assert_str_eq(expected_delays, "");
}

TEST(a_peer_that_hangs_twice_in_a_row_is_given_up)
{
    peer.transfer.before_request = wait_choose;
    peer.delays = expected_delays = "hh";
    ck_assert_int_ne(snapshot_transfer_probe(&peer.transfer, NULL), VARVE_OK);
    ck_assert_str_eq(expected_delays, "");
}

TEST(another_history_is_refused)
{
    peer.transfer.history++;
    ck_status(snapshot_transfer_run(&peer.transfer, NULL), VARVE_CORRUPT);
    peer.transfer.history--;
    (void)fetch_and_check();
}

#define FILE_OF(name, bytes) "{\"name\":\"" name "\",\"bytes\":" bytes ",\"crc32c\":0}"
#define LIST_WITH(file)                                                                            \
    "{\"id\":\"x\",\"files\":[" FILE_OF("CURRENT", "1") "," FILE_OF("manifest-000001",             \
                                                                    "1") "," file "]}"

TEST(hostile_lists_are_refused)
{
    static const char *const lists[] = {"",
                                        "{\"id\":\"x\",\"files\":[]}",
                                        LIST_WITH(FILE_OF("../000001.sst", "1")),
                                        LIST_WITH(FILE_OF("LOCK", "1")),
                                        LIST_WITH(FILE_OF("CURRENT", "1")),
                                        LIST_WITH(FILE_OF("000001.sst", "-1"))};
    for (size_t i = 0; i < COUNT_OF(lists); i++) {
        peer.list = lists[i];
        ck_status(snapshot_transfer_run(&peer.transfer, NULL), VARVE_CORRUPT);
    }
    peer.list = LIST_WITH(FILE_OF("000001.sst", "9223372036854775807"));
    ck_status(snapshot_transfer_run(&peer.transfer, NULL), VARVE_NO_SPACE);
}

TEST(checkpoints_are_few_and_do_not_last)
{
    struct checkpoints *all = &peer.checkpoints;
    struct buf json = {0};
    char id[CHECKPOINT_ID_BYTES];
    uint64_t bytes = 0;
    int fd = -1;

    for (size_t i = 0; i < CHECKPOINTS_MAX; i++) {
        ck_ok(checkpoints_create(all, peer.db, &json, NULL));
        all->mu.all[i].used_ms += 3600000; /* however slow the machine is */
    }
    ck_status(checkpoints_create(all, peer.db, &json, NULL), VARVE_BUSY);
    buf_deinit(&json);
    strcpy(id, all->mu.all[0].id);
    ck_status(checkpoints_open_file(all, varve_slice_str(id), varve_slice_str("LOCK"), &fd, &bytes),
              VARVE_NOT_FOUND);
    ck_status(
        checkpoints_open_file(all, varve_slice_str(""), varve_slice_str("CURRENT"), &fd, &bytes),
        VARVE_NOT_FOUND);
    checkpoints_expire(all, all->mu.all[0].used_ms + CHECKPOINT_UNUSED_MS);
    ck_ok(checkpoints_open_file(all, varve_slice_str(id), varve_slice_str("CURRENT"), &fd, &bytes));
    close(fd);
    checkpoints_expire(all, all->mu.all[0].used_ms + CHECKPOINT_UNUSED_MS + 1);
    ck_status(
        checkpoints_open_file(all, varve_slice_str(id), varve_slice_str("CURRENT"), &fd, &bytes),
        VARVE_NOT_FOUND);
    ck_ok(checkpoints_clear(peer.data_dir)); /* as the next process would */
    ck_assert_int_ne(access(tmpdir_path(&peer.dir, "peer/checkpoints"), F_OK), 0);
}

int main(void)
{
    return suite_run(setup, teardown);
}
