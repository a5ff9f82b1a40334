#!/bin/sh
# Installs a build and uses the installed files like another project would: the library through its
# pkg-config file, shared and static, with the program of api/guides/library.md. It sets no search
# path for libraries or headers.
#
#   tests/install/run.sh BUILD_DIRECTORY
set -u
[ -n "${APART:-}" ] || exec sh "$(dirname "$0")/apart.sh" sh "$0" "$@"
build=$(cd "$1" && pwd) || exit 1
cd "$(dirname "$0")/../.." || exit 1
work=$(mktemp -d) || exit 1
trap 'rm -rf "$work"' EXIT
passed=0 failed=0

# The caller's PATH may lack the installed programs, or find another installation first.
PATH=/usr/local/bin:$PATH

# check NAME COMMAND...: runs the command as one test, and counts it.
check() {
    name=$1
    shift
    if "$@"; then
        passed=$((passed + 1))
    else
        failed=$((failed + 1))
        echo "failed: $name"
    fi
}

install_build() {
    meson install -C "$build" --no-rebuild --quiet
}

if ! { install_build && ldconfig && libdir=$(pkg-config --variable=libdir varve); }; then
    echo "install: 0 passed, 1 failed, 0 skipped"
    exit 1
fi
shared=$libdir/libvarve.so
static=$libdir/libvarve.a

# Prints the functions that the installed headers declare for a library. client.h belongs to
# libvarve-client, and status.h to both libraries.
# shellcheck disable=SC2010 # the names of the headers are plain
declared_functions() {
    case $1 in
    *varve-client*) headers="client.h status.h" ;;
    *) headers=$(ls /usr/local/include/varve | grep -vx client.h) ;;
    esac
    # shellcheck disable=SC2086 # a list
    (cd /usr/local/include/varve && cat $headers) | tr '\n' ' ' | grep -oE 'VARVE_API [^;{]*;' |
        sed -E 's/^[^(]*[^a-z0-9_(]([a-z0-9_]+)\(.*$/\1/' | sort -u
}

# exported_functions [--dynamic] LIBRARY: prints them, without the version that they have in a
# shared library.
exported_functions() {
    nm "$@" --defined-only --extern-only --format=posix |
        awk '$2 != "A" && NF > 2 { sub("@@VARVE_0", "", $1); print $1 }' | sort -u
}

# A library must export exactly the functions that its headers declare. Takes the same arguments.
exports_are_declared() {
    exported_functions "$@" >"$work/exported"
    for library; do :; done # the last argument
    declared_functions "$library" >"$work/declared"
    [ -s "$work/declared" ] && diff "$work/declared" "$work/exported"
}

# The libraries that a program needs in addition to the static library.
static_libs() {
    pkg-config --static --libs varve | sed 's/-lvarve //'
}

soname_is() {
    objdump -p "$shared" | grep -q "SONAME *$1\$" && [ -e "$libdir/$1" ]
}

# Runs the guide's program twice: it creates the store example.db, and then finds it.
program_runs() {
    (
        cd "$work" && rm -rf example.db && "$1" >first && "$1" >second && [ -s first ] &&
            [ -d example.db ]
    )
}

compile_shared() {
    # shellcheck disable=SC2046 # a list of flags
    gcc -Wall -Wextra -Werror "$work/example.c" $(pkg-config --cflags --libs varve) \
        -o "$work/example-shared"
}

compile_static() {
    # shellcheck disable=SC2046 # a list of flags
    gcc -Wall -Wextra -Werror "$work/example.c" $(pkg-config --cflags varve) "$static" \
        $(static_libs) -pthread -o "$work/example-static"
}

# Makes a program of the example in client.h's comment, and links it with the shared and with the
# static libraries. It also calls libvarve, since an application may use both.
client_compiles() {
    {
        printf '#include <stdio.h>\n#include <varve/client.h>\n#include <varve/varve.h>\n'
        printf 'int main(void)\n{\n'
        sed -n '/^ \*     struct varve_client \*client;$/,/varve_client_close/s/^ \*//p' \
            /usr/local/include/varve/client.h | sed 's/^ *\.\.\.$/        return 1;/'
        printf '    return varve_version()[0] == 0 || status == VARVE_OK;\n}\n'
    } >"$work/client.c"
    # shellcheck disable=SC2046 # lists of flags
    gcc -Wall -Wextra -Werror "$work/client.c" $(pkg-config --cflags varve-client) \
        "$libdir/libvarve-client.a" "$static" $(static_libs) \
        $(pkg-config --libs $(pkg-config --print-requires-private varve-client)) -lb64 -pthread \
        -o "$work/client-static" &&
        gcc -Wall -Wextra -Werror "$work/client.c" \
            $(pkg-config --cflags --libs varve varve-client) -o "$work/client-shared"
}

# In a network of its own the example finds no server, and so cannot write to one of the developer.
# Its main exits with 0 if the put has failed.
client_reports_no_server() {
    for linked in shared static; do
        env -u VARVE_URL -u VARVE_CONFIG unshare --net "$work/client-$linked" 2>"$work/errors" &&
            grep -q connect "$work/errors" || return 1
    done
}

# An application may use the same names as the library's internal functions. So this one defines a
# function for each local symbol ("t") of the static library.
names_do_not_clash() {
    nm "$static" | awk 'NF == 3 && $2 == "t" && $3 !~ /[.]/ { print $3 }' | sort -u >"$work/inside"
    [ -s "$work/inside" ] || return 1
    sed 's/.*/int &(void);\nint &(void)\n{\n    return 0;\n}/' "$work/inside" >"$work/clash.c"
    # shellcheck disable=SC2046 # a list of flags
    gcc -fno-builtin -w "$work/example.c" "$work/clash.c" $(pkg-config --cflags varve) "$static" \
        $(static_libs) -pthread -o "$work/example-clash" &&
        program_runs "$work/example-clash"
}

# In C++ the name of a struct can be used without `struct`, unless a function with the same name
# hides it. Options that the program leaves out are meant to be zero.
headers_are_cxx() {
    sed 's/struct //g' "$work/example.c" >"$work/example.cc"
    # shellcheck disable=SC2046 # a list of flags
    clang-19 -x c++ -std=c++20 -Wall -Wextra -Wno-missing-field-initializers -Werror \
        "$work/example.cc" $(pkg-config --cflags --libs varve) -o "$work/example-cxx" &&
        program_runs "$work/example-cxx"
}

version_agrees() {
    [ "$(varved --version | grep -oE '[0-9]+\.[0-9]+\.[0-9]+' | head -n 1)" = \
        "$(pkg-config --modversion varve)" ]
}

programs_have_pages() {
    for program in /usr/local/bin/*; do
        [ -L "$program" ] || ls /usr/local/share/man/man?/"${program##*/}".? || return 1
    done
}

guides_are_installed() {
    for guide in config/guides/*.md api/guides/*.md api/reference.md api/postman/* \
        config/monitoring/*; do
        cmp "$guide" "/usr/local/share/doc/varve/$guide" || return 1
    done
}

# The aliases have common names, so they must not be in /usr/local/bin. lsm-stress leaves its last
# key, key-099, in the WAL.
aliases_work() {
    (
        cd "$work" && PATH=/usr/local/libexec/varve:$PATH || exit
        for name in db lsm lsm-cli olive-cli lsm-stress lsm-dump lsm-wal-dump; do
            "$name" --help | grep -q "^usage: $name" && [ ! -e "/usr/local/bin/$name" ] || exit
        done
        db set k v && [ "$(db get k)" = v ] &&
            lsm-stress && lsm-wal-dump stress_storage/active.wal | grep -q key-099
    )
}

# A second installation keeps files that were changed, and restores missing ones.
settings_are_kept() {
    settings=/usr/local/etc/varve/varved.conf
    cmp config/varved.conf "$settings" || return 1
    echo 'log_level = debug' >>"$settings"
    cp "$settings" "$work/edited"
    install_build || return 1
    cmp "$work/edited" "$settings" || return 1
    rm "$settings"
    install_build &&
        cmp config/varved.conf "$settings"
}

sed -n '/^```c$/,/^```$/p' api/guides/library.md | sed '/^```/d' >"$work/example.c"

check "settings that were changed are kept" settings_are_kept
check "varved reports the version of varve.pc" version_agrees
check "each program has a manual page" programs_have_pages
check "all guides are installed" guides_are_installed
check "the compatibility aliases work from their folder" aliases_work
for shell in bash zsh fish; do
    check "$shell completes each program" python3 tests/install/complete.py $shell
done
check "the soname is libvarve.so.0" soname_is libvarve.so.0
check "the shared library exports what the headers declare" exports_are_declared --dynamic "$shared"
check "the static library exports what the headers declare" exports_are_declared "$static"
for library in "--dynamic $libdir/libvarve-client.so" "$libdir/libvarve-client.a"; do
    # shellcheck disable=SC2086 # a flag and a path
    check "$library exports what client.h declares" exports_are_declared $library
done
check "client.h's example compiles, beside the store too" client_compiles
check "client.h's example reports that it cannot connect" client_reports_no_server
check "the guide's program compiles with the shared library" compile_shared
check "the guide's program runs with the shared library" program_runs "$work/example-shared"
check "the guide's program compiles with the static library" compile_static
check "the guide's program runs with the static library" program_runs "$work/example-static"
check "names inside the static library do not clash" names_do_not_clash
check "the guide's program is C++ too" headers_are_cxx

echo "install: $passed passed, $failed failed, 0 skipped"
[ "$failed" -eq 0 ]
