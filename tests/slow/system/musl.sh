#!/bin/sh
# Builds libvarve alone with musl, and runs a program with it. pkg-config knows only lz4, zstd and
# xxhash, for which Debian's static libraries serve. The server is only compiled, because Debian
# has its other libraries only for glibc. Takes about a minute.
title="musl"
. "$(dirname "$0")/../../support/script.sh"
. "$root/config/packaging/dependencies.sh"

# shellcheck disable=SC2086 # a list of names
install_packages $build_packages musl-tools || fail "musl cannot be installed"
work=$(mktemp -d) && cd "$work" || fail "no folder to work in"

# Before 1.2.5, musl's string.h declares basename in a way that is invalid in C23. This copy omits
# that line, as later releases do.
mkdir musl && sed -e '1i #pragma GCC system_header' -e '/^char \*basename();$/d' \
    /usr/include/*-linux-musl/string.h >musl/string.h || fail "no string.h"
export CPATH="$work/musl"
export REALGCC=gcc # musl-gcc would run Debian's

# musl's headers come first, so Debian's serve only for the other libraries.
(cd "$root/src" && protoc-c --c_out="$work" cluster/etcd/*.proto) &&
    find "$root/src" -name '*.c' -exec musl-gcc -std=gnu23 -fsyntax-only -D_GNU_SOURCE \
        -Werror=implicit-function-declaration -DVARVE_VERSION_TEXT='""' -DSETTINGS_DIR='""' \
        -I"$root/include" -I"$root/src" -I. -Icluster/etcd -idirafter /usr/include \
        -idirafter "/usr/include/$(gcc -print-multiarch)" {} + ||
    fail "the server does not compile"

mkdir deps
for header in lz4 zstd zstd_errors xxhash; do
    cp "/usr/include/$header.h" deps || fail "no $header.h"
done
for name in lz4 zstd xxhash; do
    cp "$(gcc -print-file-name=lib$name.a)" deps || fail "no lib$name.a"
    printf 'Name: %s\nDescription:\nVersion: 1\nCflags: "-I%s"\n' $name "$work/deps" \
        >deps/lib$name.pc
done

{
    CC=musl-gcc PKG_CONFIG_LIBDIR=$work/deps meson setup build "$root" -Dlibrary_only=true \
        -Dbuildtype=plain -Dwerror=true && ninja -C build src/libraries/libvarve.a
} >log 2>&1 || fail "$(tail -30 log)"

cat >check.c <<'END'
#include <assert.h>
#include <sched.h>
#include <stdlib.h>
#include <string.h>

#include <varve/varve.h>

#include "os/clock.h"
#include "os/env.h"
#include "os/mutex.h"
#include "os/thread.h"

/* Debian's libraries were compiled for glibc, and call its fortified memcpy. */
void *__memcpy_chk(void *to, const void *from, size_t size, size_t capacity)
{
    assert(size <= capacity);
    return memcpy(to, from, size);
}

/* Writes, compacts, reopens and reads a store. */
static void *use_store(void *unused)
{
    enum { KEYS = 20000 };
    struct varve_db *db = NULL;
    assert(varve_open("store", NULL, &db, NULL) == VARVE_OK);
    for (int i = 0; i < KEYS; i++) {
        const struct varve_slice key = varve_slice_of(&i, sizeof i);
        assert(varve_put(db, key, key, VARVE_SYNC_OFF, NULL) == VARVE_OK);
        if (i % 5000 == 0)
            assert(varve_flush(db, true) == VARVE_OK);
    }
    assert(varve_compact(db, true) == VARVE_OK);
    assert(varve_close(db) == VARVE_OK);

    struct varve_iterator *it = NULL;
    assert(varve_open("store", NULL, &db, NULL) == VARVE_OK);
    assert(varve_iterator_new(db, NULL, &it) == VARVE_OK);
    assert(varve_iterator_seek_first(it) == VARVE_OK);
    for (int i = 1; i <= KEYS; i++) {
        assert(varve_slice_compare(varve_iterator_key(it), varve_iterator_value(it)) == 0);
        assert(varve_iterator_next(it) == (i < KEYS ? VARVE_OK : VARVE_END));
    }
    varve_iterator_free(it);
    assert(varve_close(db) == VARVE_OK);
    return NULL;
}

static void *use_much_stack(void *unused)
{
    char bytes[512 << 10];
    memset(bytes, 1, sizeof bytes);
    return NULL;
}

static struct rwlock lock;
static bool is_written;

static void *write_once(void *unused)
{
    rwlock_write_lock(&lock);
    is_written = true;
    rwlock_write_unlock(&lock);
    return NULL;
}

static void *read_after_writer(void *unused)
{
    rwlock_read_lock(&lock);
    assert(is_written);
    rwlock_read_unlock(&lock);
    return NULL;
}

static void check_writer_goes_first(void)
{
    pthread_t writer, reader;
    rwlock_init(&lock);
    rwlock_read_lock(&lock);
    assert(thread_start(&writer, write_once, NULL) == VARVE_OK);
    while (!lock.has_waiting_writer)
        sched_yield();

    /* The pause only lets a faulty lock show itself. A correct one passes with any timing. */
    assert(thread_start(&reader, read_after_writer, NULL) == VARVE_OK);
    sleep_us(100000);
    rwlock_read_unlock(&lock);
    assert(pthread_join(writer, NULL) == 0 && pthread_join(reader, NULL) == 0);
}

/* argv[1] is the creation time of check.c, in seconds. */
int main(int argc, char **argv)
{
    /* The application's threads have musl's small stacks, and ours have larger ones. */
    pthread_t thread;
    assert(pthread_create(&thread, NULL, use_store, NULL) == 0);
    assert(pthread_join(thread, NULL) == 0);
    assert(thread_start(&thread, use_much_stack, NULL) == VARVE_OK);
    assert(pthread_join(thread, NULL) == 0);

    check_writer_goes_first();

    struct env_file_info info;
    assert(env_info(env_posix(), "check.c", &info) == VARVE_OK);
    assert(info.born_ns / 1000000000 == strtoull(argv[1], NULL, 10));
    return 0;
}
END
# libvarve.a hides the functions of src/os, so the program gets its own copy of them.
musl-gcc -D_GNU_SOURCE -I"$root/include" -I"$root/src" check.c build/src/libraries/libvarve.a \
    build/src/os/libvarve-os.a build/src/base/libvarve-base.a deps/*.a -o check ||
    fail "the program does not link"
./check "$(stat -c %W check.c)" || fail "the program"
shown "the server compiles; a store, large stacks, the writers' priority and creation times work"
