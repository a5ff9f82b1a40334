/*
 * tests/support/c/crash_env.h: an in-memory file system that can show what a power cut would leave
 * of it.
 *
 * It guarantees only this:
 * - Syncing a file makes its content and size durable, not its name. sync_dir makes the changed
 *   names in that directory durable, not the directory's own name in its parent.
 * - Unsynced content survives or gets lost in sectors of 512 bytes, independently of each other. A
 *   sector that was written several times has the content after any one of these writes, or the
 *   content before all of them.
 * - The size is independent too: it has one of its values since the last sync. Where the file grew
 *   but the sector was lost, there are zeros. If a truncation is lost, everything that was written
 *   after it beyond the truncated size is lost too.
 * - Any unsynced change of a name may be lost. But changes of one name survive in order (none
 *   without the previous one), and a rename survives as a whole or not at all.
 *
 * Thread safe. Aborts the program when out of memory.
 */
#ifndef TESTS_SUPPORT_C_CRASH_ENV_H
#define TESTS_SUPPORT_C_CRASH_ENV_H

#include <stddef.h>
#include <stdint.h>

#include "os/env.h"

#define CRASH_SECTOR_BYTES 512
#define CRASH_NEVER UINT64_MAX

struct crash_env;

/* What a power cut does to the data that was not synced. */
enum crash_loss {
    CRASH_LOSE_UNSYNCED,      /* only synced data survives */
    CRASH_KEEP_UNSYNCED,      /* everything survives, as when only the process dies */
    CRASH_LOSE_SOME_UNSYNCED, /* a random part of the unsynced data survives, chosen by the seed */
};

/* Creates an environment with an empty root directory "/". Relative paths start there too. `seed`
 * initializes its random source. The caller frees the environment with crash_env_free after closing
 * all files and locks. */
struct crash_env *crash_env_new(uint64_t seed);
void crash_env_free(struct crash_env *crash); /* accepts NULL */

/* Returns the struct env interface, which is valid until crash_env_free. */
struct env *crash_env_env(struct crash_env *crash);

/* The number of operations so far that change something or make it durable: open that creates or
 * truncates, write, truncate, sync, make_dir, remove_dir, sync_dir, rename, remove, link, a lock
 * that creates its file. Operations that fail (VARVE_NOT_FOUND etc.) do not count. */
uint64_t crash_env_operations(struct crash_env *crash);

/* Schedules a power cut during operation k + 1, as counted by crash_env_operations. That operation
 * reports VARVE_IO; its changes are made but unsynced (a sync or sync_dir does nothing). Later
 * calls fail with VARVE_IO and change nothing, except that close still frees the handle. Unlock,
 * the clocks and the random source keep working. To restore the power, call this function again
 * with a greater k or CRASH_NEVER. */
void crash_env_cut_power_after(struct crash_env *crash, uint64_t k);
/* Whether the scheduled power cut has happened. */
bool crash_env_has_lost_power(struct crash_env *crash);

/* Returns the file system that a power cut at this point would leave. This image is fully durable
 * and has no open files, locks or counted operations. It keeps the wall clock; its uptime is 0.
 * `crash` stays unchanged, so one state can give many images; equal seeds give equal images. The
 * caller frees the image with crash_env_free. */
struct crash_env *crash_env_copy_after_power_cut(struct crash_env *crash, uint64_t seed,
                                                 enum crash_loss mode);

/* Returns a copy that includes the unsynced changes. Open files, locks, the capacity limit and the
 * power cut (scheduled or past) are not copied. */
struct crash_env *crash_env_clone(struct crash_env *crash);

/* Makes all files report a link count of 1, as some FUSE file systems do. */
void crash_env_hide_links(struct crash_env *crash);

/* Limits the disk to `bytes`. Writes that would exceed the limit fail with VARVE_NO_SPACE and
 * change nothing. Directory entries need no space. 0: no limit (the default, also for images). */
void crash_env_set_capacity(struct crash_env *crash, uint64_t bytes);
/* The space that is left below that limit. */
uint64_t crash_env_free_bytes(struct crash_env *crash);
/* The size of all successful writes so far. */
uint64_t crash_env_written_bytes(struct crash_env *crash);

/* Sets the wall clock, as an administrator or a time server would: the uptime does not advance.
 * Neither of these two clocks runs by itself; the monotonic clock is the real one. */
void crash_env_set_wall_ms(struct crash_env *crash, uint64_t wall_ms);
/* Advances both the wall clock and the uptime. */
void crash_env_pass_ms(struct crash_env *crash, uint64_t ms);

/* Simulates media corruption: XORs a byte with `mask` in both the current and the durable content.
 * False if there is no such file or byte. */
bool crash_env_flip_byte(struct crash_env *crash, const char *path, uint64_t offset, uint8_t mask);
/* Truncates a file to `bytes` and makes the remaining content durable. False if there is no such
 * file or it is shorter than `bytes`. */
bool crash_env_truncate_file(struct crash_env *crash, const char *path, uint64_t bytes);

/* Calls `each` for every current file (not for directories) with its full path, in alphabetical
 * order within a directory. `each` must not use the environment. */
typedef void (*crash_env_file_fn)(void *context, const char *path, struct varve_slice content);
void crash_env_each_file(struct crash_env *crash, crash_env_file_fn each, void *context);

/* Copies all current files to an existing real directory, for debugging. */
void crash_env_dump(struct crash_env *crash, const char *directory);

/* Whether the calling thread is inside the file system, where an allocation must not fail. */
bool crash_env_is_in_call(struct crash_env *crash);

/* The number of open files and locks: 0 unless something leaks. */
size_t crash_env_open_handles(struct crash_env *crash);

#endif
