/* A node fetches a store from a peer that serves its checkpoints on a socket, honestly or not. The
 * peer's store is at version 1, and has one table with one large value. */
#include <arpa/inet.h>
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/sendfile.h>
#include <unistd.h>

#include <varve/varve.h>

#include "base/slice.h"
#include "cluster/transfer/peer_checkpoints.h"
#include "cluster/transfer/snapshot_transfer.h"
#include "engine/core/options.h"
#include "engine/replica/api.h"
#include "format/filename.h"
#include "must.h"
#include "os/env.h"
#include "os/thread.h"
#include "suite.h"
#include "tmpdir.h"

#define TABLE_BYTES 200000u /* of the value; the other files are far smaller */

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
    _Atomic uint64_t downloaded_bytes;
    struct snapshot_transfer transfer;
} peer;

static void send_file(int fd, const char *id, const char *name)
{
    static const char zeros[4096];
    const enum lie lie = strstr(name, "manifest") == name ? peer.lie : HONEST;
    int file = -1;
    uint64_t bytes = 0;
    if (checkpoints_open_file(&peer.checkpoints, varve_slice_str(id), varve_slice_str(name), &file,
                              &bytes) != VARVE_OK)
        return;

    if (lie == LONG_FILE)
        bytes++;
    else if (lie == SHORT_FILE)
        bytes--;
    dprintf(fd, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %" PRIu64 "\r\n\r\n",
            bytes);
    if (lie == SILENCE) {
        peer.stop_requested = true; /* the node is told to stop while it waits */
        (void)!read(fd, &(char){0}, 1);
    } else if (lie == LONG_FILE || lie == OTHER_BYTES) {
        (void)!write(fd, zeros, bytes);
    } else {
        must(sendfile(fd, file, NULL, bytes) == (ssize_t)bytes);
    }
    close(file);
}

/* Does what is next in `peer.delays`. False: nothing is, so the request is to be served. */
static bool delay_request(int fd)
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

/* The peer's thread. It serves the files of checkpoints, and takes any other request as one for a
 * new checkpoint. */
static void *serve(void *unused)
{
    for (int fd = 0; (fd = accept(peer.listener, NULL, NULL)) >= 0; close(fd)) {
        char request[1024] = "", id[40], name[40];
        struct buf json = {0};
        must(read(fd, request, sizeof request - 1) > 0);
        if (sscanf(request, "GET /admin/cluster/checkpoint/%39[^/]/%39s", id, name) == 2) {
            send_file(fd, id, name);
            continue;
        }
        if (delay_request(fd))
            continue;
        checkpoints_expire(&peer.checkpoints, UINT64_MAX);
        must_ok(peer.list != NULL ? buf_append_slice(&json, varve_slice_str(peer.list))
                                  : checkpoints_create(&peer.checkpoints, peer.db, &json, NULL));
        dprintf(fd, "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n%.*s", (int)json.size, json.data);
        buf_deinit(&json);
    }
    return NULL;
}

enum opening { OPEN_EXISTING, CREATE_IF_MISSING };

static enum varve_status open_replica(const char *path, enum opening opening,
                                      struct varve_db **ret_db)
{
    struct varve_options options;
    varve_options_init(&options);
    options_allow_replica(&options);
    options.create_if_missing = opening == CREATE_IF_MISSING;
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
    ck_ok(open_replica(peer.data_dir, CREATE_IF_MISSING, &peer.db));
    ck_ok(varve_put(peer.db, varve_slice_str("a"), varve_slice_of(value, sizeof value),
                    VARVE_SYNC_OFF, NULL));
    ck_ok(varve_replica_begin(peer.db));
    ck_ok(varve_apply(peer.db, &(struct varve_position){.version = 1}, NULL, 0));
    checkpoints_init(&peer.checkpoints, peer.data_dir, &log);

    peer.listener = socket(AF_INET, SOCK_STREAM, 0);
    must(bind(peer.listener, (void *)&address, sizeof address) == 0 &&
         listen(peer.listener, 4) == 0);
    must(getsockname(peer.listener, (void *)&address, &(socklen_t){sizeof address}) == 0);
    snprintf(peer.url, sizeof peer.url, "http://127.0.0.1:%u", ntohs(address.sin_port));
    ck_ok(thread_start(&peer.thread, serve, NULL));

    varve_stats_read(peer.db, &stats);
    peer.transfer = (struct snapshot_transfer){.url = peer.url,
                                               .ca_file = "",
                                               .token_file = "",
                                               .data_dir = peer.new_dir,
                                               .history = stats.history,
                                               .stop_requested = &peer.stop_requested,
                                               .bytes = &peer.downloaded_bytes,
                                               .log = &log};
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

/* Fetches the store into `new_dir`, which must hold none yet, and checks its content. Afterwards,
 * `peer.downloaded_bytes` is what this fetch has downloaded. */
static void expect_fetch_yields_the_store(void)
{
    struct varve_error error = {0};
    struct varve_db *db = NULL;
    struct varve_position position = {0};
    struct varve_value value = {0};
    ck_status(open_replica(peer.new_dir, OPEN_EXISTING, &db), VARVE_NOT_FOUND);
    peer.downloaded_bytes = 0;

    ck_assert_msg(snapshot_transfer_run(&peer.transfer, &error) == VARVE_OK, "%s", error.text);

    ck_ok(open_replica(peer.new_dir, OPEN_EXISTING, &db));
    ck_assert(varve_replica_position(db, &position, NULL) && position.version == 1);
    ck_ok(varve_get(db, varve_slice_str("a"), NULL, &value));
    ck_assert(value.revision == 1 && value.data.size == TABLE_BYTES);
    varve_value_release(&value);

    /* No further fetch may overwrite the store, whether it is open or closed. */
    ck_status(snapshot_transfer_run(&peer.transfer, NULL), VARVE_LOCKED);
    ck_ok(varve_close(db));
    ck_status(snapshot_transfer_run(&peer.transfer, NULL), VARVE_INVALID);
}

static bool table_was_downloaded(void)
{
    return peer.downloaded_bytes > TABLE_BYTES;
}

static enum varve_status damage_if_table(void *dir, const char *name)
{
    const long within_value = 1000; /* the value consists of zeros */
    char path[400];
    snprintf(path, sizeof path, "%s/%s", (const char *)dir, name);
    FILE *file = strstr(name, ".sst") != NULL ? fopen(path, "r+") : NULL;
    if (file != NULL)
        must(fseek(file, within_value, SEEK_SET) == 0 && fputc(1, file) == 1 && fclose(file) == 0);
    return VARVE_OK;
}

static void damage_tables_in(char *dir)
{
    must_ok(env_list(env_posix(), dir, damage_if_table, dir));
}

TEST(a_fetch_reuses_the_table_of_a_discarded_store_unless_it_is_damaged)
{
    struct varve_db *db = NULL;
    ck_ok(snapshot_transfer_probe(&peer.transfer, NULL));
    expect_fetch_yields_the_store();
    ck_assert(table_was_downloaded());

    ck_ok(snapshot_transfer_discard_store(peer.new_dir, NULL));
    ck_status(varve_open(peer.new_dir, NULL, &db, NULL), VARVE_INVALID); /* it is no store now */
    expect_fetch_yields_the_store();
    ck_assert(!table_was_downloaded());

    ck_ok(snapshot_transfer_discard_store(peer.new_dir, NULL));
    damage_tables_in(peer.new_dir);
    expect_fetch_yields_the_store();
    ck_assert(table_was_downloaded());
}

static const struct failed_fetch {
    const char *name;
    enum lie lie;
    enum varve_status status;
} failed_fetches[] = {
    {"the manifest is a byte too short", SHORT_FILE, VARVE_CORRUPT},
    {"the manifest is a byte too long", LONG_FILE, VARVE_CORRUPT},
    {"the manifest has other bytes", OTHER_BYTES, VARVE_CORRUPT},
    {"the peer falls silent, and the node is stopped", SILENCE, VARVE_CANCELLED},
};

/* The peer fails only at the manifest, which it sends after the table. */
TEST_EACH(a_failed_fetch_leaves_no_store_and_the_next_one_continues_it, failure, failed_fetches)
{
    struct varve_db *db = NULL;
    peer.lie = failure->lie;
    ck_status(snapshot_transfer_run(&peer.transfer, NULL), failure->status);
    ck_status(open_replica(peer.new_dir, OPEN_EXISTING, &db), VARVE_NOT_FOUND);

    peer.lie = HONEST;
    peer.stop_requested = false;
    expect_fetch_yields_the_store();

    ck_assert(!table_was_downloaded());
}

/* The linker replaces fsync, with which directories are synced. Each call by this thread takes the
 * next bit of `failing_syncs`, and fails if it is set. The peer's thread is not affected. */
static thread_local unsigned failing_syncs;
static thread_local void (*before_sync)(void); /* may be NULL */

int __real_fsync(int fd);
int __wrap_fsync(int fd);
int __wrap_fsync(int fd)
{
    if (before_sync != NULL)
        before_sync();
    const bool fails = (failing_syncs & 1) != 0;
    failing_syncs >>= 1;
    if (!fails)
        return __real_fsync(fd);
    errno = EIO;
    return -1;
}

/* The last sync follows the rename that makes the files a store, so a retry finds one there. */
TEST(fetch_is_retried_after_any_failed_directory_syncs)
{
    enum { SYNCS = 4 }; /* the three of a fetch, and the first of a retry */
    struct varve_db *db = NULL;

    for (unsigned pattern = 1; pattern < 1u << SYNCS; pattern++) {
        enum varve_status status = VARVE_IO;
        failing_syncs = pattern;
        for (unsigned attempt = 0; attempt <= SYNCS && status == VARVE_IO; attempt++)
            status = snapshot_transfer_run(&peer.transfer, NULL);
        failing_syncs = 0;

        ck_assert_msg(status == VARVE_OK, "%s with pattern %#x", varve_status_name(status),
                      pattern);
        ck_ok(open_replica(peer.new_dir, OPEN_EXISTING, &db));
        ck_ok(varve_close(db));
        ck_ok(snapshot_transfer_discard_store(peer.new_dir, NULL));
    }
}

/* How much had been downloaded at the last directory sync before CURRENT was installed. */
static uint64_t bytes_with_synced_names;

static void note_sync_of_unfinished_store(void)
{
    struct buf current = {0};
    const char *path = tmpdir_path(&peer.dir, "new/CURRENT");
    if (env_read_file(env_posix(), path, CURRENT_BYTES_MAX, &current) == VARVE_OK &&
        slice_is(buf_slice(&current), CURRENT_IN_TRANSFER))
        bytes_with_synced_names = peer.downloaded_bytes;
    buf_deinit(&current);
}

/* Otherwise a power failure could keep the new CURRENT and lose a table, and the node would find a
 * damaged store instead of an unfinished transfer. */
TEST(fetch_syncs_all_file_names_before_installing_current)
{
    before_sync = note_sync_of_unfinished_store;

    const enum varve_status status = snapshot_transfer_run(&peer.transfer, NULL);
    before_sync = NULL;

    ck_ok(status);
    ck_assert(table_was_downloaded());
    ck_assert_uint_eq(bytes_with_synced_names, peer.downloaded_bytes);
}

/* After the first round only: damages the fetched table, advances the peer to version 2, and says
 * that the checkpoint is too old. */
static bool damage_table_and_ask_for_second_round(void *rounds)
{
    if (++*(unsigned *)rounds > 1)
        return false;
    damage_tables_in(peer.new_dir);
    must_ok(varve_apply(peer.db, &(struct varve_position){.version = 2}, NULL, 0));
    return true;
}

/* If a checkpoint is too old once it is fetched, a further round brings the files up to a new one.
 * The damage serves as a detector: a round that read the table would download it again. */
TEST(a_further_round_does_not_read_the_tables_of_the_last_one)
{
    unsigned rounds = 0;
    peer.transfer.is_too_old = damage_table_and_ask_for_second_round;
    peer.transfer.context = &rounds;

    ck_ok(snapshot_transfer_run(&peer.transfer, NULL));

    ck_assert_uint_lt(peer.downloaded_bytes, 2 * TABLE_BYTES);
    struct varve_db *db = NULL;
    struct varve_position position = {0};
    ck_ok(open_replica(peer.new_dir, OPEN_EXISTING, &db));
    ck_assert(varve_replica_position(db, &position, NULL));
    ck_assert_uint_eq(position.version, 2); /* the peer has advanced from 1 between the rounds */
    ck_ok(varve_close(db));
}

/* Reading all tables takes long, so their checksums are reused. The damage serves as a detector: a
 * checkpoint that reads the table fails. */
TEST(a_checkpoint_does_not_read_the_tables_of_one_that_is_still_there)
{
    const struct peer_checkpoint *first = &peer.checkpoints.mu.all[0], *second = first + 1;
    struct buf json = {0};
    ck_ok(checkpoints_create(&peer.checkpoints, peer.db, &json, NULL));
    damage_tables_in(peer.data_dir);

    ck_ok(checkpoints_create(&peer.checkpoints, peer.db, &json, NULL));
    ck_assert_uint_eq(second->list.files[0].crc, first->list.files[0].crc); /* the table's */

    checkpoints_expire(&peer.checkpoints, UINT64_MAX); /* removes both */
    ck_status(checkpoints_create(&peer.checkpoints, peer.db, &json, NULL), VARVE_CORRUPT);
    buf_deinit(&json);
}

/* The node's own position in `peer.delays`. The peer's thread may be behind on a busy machine. */
static const char *remaining_delays;

/* Waits briefly for a request that is going to hang, and otherwise as long as usual. */
static void choose_wait(void *unused)
{
    peer.transfer.wait_ms = *remaining_delays == 'h' ? 100 : 0;
    if (*remaining_delays != '\0')
        remaining_delays++;
}

/* Sets what the peer does with the next requests for a checkpoint, before it serves one. */
static void delay_next_requests(const char *delays)
{
    peer.transfer.before_request = choose_wait;
    peer.delays = remaining_delays = delays;
}
#define HANG "h"
#define RESPOND_BUSY "b"

/* Another peer would have to read its whole store too. "Busy" shows that this one is alive. */
TEST(a_node_stays_with_a_peer_that_is_at_work_on_a_checkpoint)
{
    delay_next_requests(HANG RESPOND_BUSY HANG);

    ck_ok(snapshot_transfer_probe(&peer.transfer, NULL));

    ck_assert_str_eq(remaining_delays, "");
}

TEST(a_peer_that_hangs_twice_in_a_row_is_given_up)
{
    delay_next_requests(HANG HANG);

    ck_assert_int_ne(snapshot_transfer_probe(&peer.transfer, NULL), VARVE_OK);

    ck_assert_str_eq(remaining_delays, ""); /* it was not given up after the first */
}

/* The history identifies the cluster that a store belongs to. */
TEST(a_store_of_another_history_is_refused_and_does_not_hinder_the_next_fetch)
{
    const uint64_t history_of_peer = peer.transfer.history;

    peer.transfer.history = history_of_peer + 1;
    ck_status(snapshot_transfer_run(&peer.transfer, NULL), VARVE_CORRUPT);

    peer.transfer.history = history_of_peer;
    expect_fetch_yields_the_store();
}

/* The JSON of a file, and that of a checkpoint with CURRENT, a manifest and one more file. */
#define FILE_OF(name, bytes) "{\"name\":\"" name "\",\"bytes\":" bytes ",\"crc32c\":0}"
#define LIST_WITH(file)                                                                            \
    "{\"id\":\"x\",\"files\":[" FILE_OF("CURRENT", "1") "," FILE_OF("manifest-000001",             \
                                                                    "1") "," file "]}"

TEST(a_hostile_list_of_files_is_refused)
{
    static const struct {
        const char *name, *json;
        enum varve_status status;
    } lists[] = {
        {"no JSON", "", VARVE_CORRUPT},
        {"no files", "{\"id\":\"x\",\"files\":[]}", VARVE_CORRUPT},
        {"a path out of the directory", LIST_WITH(FILE_OF("../000001.sst", "1")), VARVE_CORRUPT},
        {"a file that no checkpoint has", LIST_WITH(FILE_OF("LOCK", "1")), VARVE_CORRUPT},
        {"CURRENT twice", LIST_WITH(FILE_OF("CURRENT", "1")), VARVE_CORRUPT},
        {"a negative size", LIST_WITH(FILE_OF("000001.sst", "-1")), VARVE_CORRUPT},
        {"a size beyond any disk", LIST_WITH(FILE_OF("000001.sst", "9223372036854775807")),
         VARVE_NO_SPACE},
    };
    for (size_t i = 0; i < COUNT_OF(lists); i++) {
        peer.list = lists[i].json;

        const enum varve_status status = snapshot_transfer_run(&peer.transfer, NULL);

        ck_assert_msg(status == lists[i].status, "%s: %s", lists[i].name,
                      varve_status_name(status));
    }
}

/* Returns the status of opening a file of a checkpoint, which marks that checkpoint as used. */
static enum varve_status try_open_file(const char *id, const char *name)
{
    uint64_t bytes = 0;
    int fd = -1;
    const enum varve_status status = checkpoints_open_file(&peer.checkpoints, varve_slice_str(id),
                                                           varve_slice_str(name), &fd, &bytes);
    if (status == VARVE_OK)
        close(fd);
    return status;
}

/* The steps share their checkpoints, because each takes several syncs to make. */
TEST(checkpoints_are_limited_in_number_and_expire_when_unused)
{
    const uint64_t hour_ms = 3600000;
    struct checkpoints *checkpoints = &peer.checkpoints;
    struct buf json = {0};
    for (size_t i = 0; i < CHECKPOINTS_MAX; i++) {
        ck_ok(checkpoints_create(checkpoints, peer.db, &json, NULL));
        checkpoints->mu.all[i].used_ms += hour_ms; /* in use, however slow the machine is */
    }
    ck_status(checkpoints_create(checkpoints, peer.db, &json, NULL), VARVE_BUSY);
    buf_deinit(&json);

    /* Only the listed files of an existing checkpoint are served. */
    const struct peer_checkpoint *first = &checkpoints->mu.all[0];
    char id[CHECKPOINT_ID_BYTES];
    strcpy(id, first->id);
    ck_status(try_open_file(id, "LOCK"), VARVE_NOT_FOUND);
    ck_status(try_open_file(/* id */ "", "CURRENT"), VARVE_NOT_FOUND);

    /* A checkpoint lasts for exactly CHECKPOINT_UNUSED_MS after its last use. */
    checkpoints_expire(checkpoints, first->used_ms + CHECKPOINT_UNUSED_MS);
    ck_ok(try_open_file(id, "CURRENT"));
    checkpoints_expire(checkpoints, first->used_ms + CHECKPOINT_UNUSED_MS + 1);
    ck_status(try_open_file(id, "CURRENT"), VARVE_NOT_FOUND);

    /* The next process removes those that are left. */
    ck_ok(checkpoints_clear(peer.data_dir));
    ck_assert_int_ne(access(tmpdir_path(&peer.dir, "peer/checkpoints"), F_OK), 0);
}

TEST(bases_expire_like_checkpoints_but_have_their_own_slots)
{
    struct checkpoints *checkpoints = &peer.checkpoints;
    struct peer_checkpoint *slot = NULL, *other = NULL;
    char name[CHECKPOINT_NAME_BYTES];
    for (size_t i = CHECKPOINTS_MAX; i < CHECKPOINT_SLOTS; i++) {
        snprintf(name, sizeof name, "base-%zu", i);
        ck_ok(checkpoints_reserve_base(checkpoints, name, &slot));
    }
    ck_status(checkpoints_reserve_base(checkpoints, "one more", &other), VARVE_BUSY);
    struct buf json = {0};
    ck_ok(checkpoints_create(checkpoints, peer.db, &json, NULL));
    buf_deinit(&json);

    /* A base doesn't expire while it is being made. */
    checkpoints_expire(checkpoints, UINT64_MAX);
    checkpoints_publish(checkpoints, slot, VARVE_OK);
    checkpoints_expire(checkpoints, slot->used_ms + CHECKPOINT_UNUSED_MS);
    ck_status(checkpoints_reserve_base(checkpoints, name, &other), VARVE_EXISTS);

    checkpoints_expire(checkpoints, slot->used_ms + CHECKPOINT_UNUSED_MS + 1);
    ck_ok(checkpoints_reserve_base(checkpoints, name, &other));
}

int main(void)
{
    return suite_run(setup, teardown);
}
