#!/bin/sh
# Programs and shared libraries have the hardening that config/compiler/meson.build asks for.
#
#   tests/install/hardened.sh [--fortified] FILE...
#
# --fortified: they also call the checked variants of the C library's functions.
set -u
export LC_ALL=C
is_fortified=false status=0
if [ "$1" = --fortified ]; then
    is_fortified=true
    shift
fi

# expect WHAT PATTERN: a line of readelf's description of $file matches the pattern.
expect() {
    if ! printf '%s\n' "$description" | grep -Eq "$2"; then
        echo "$file lacks $1"
        status=1
    fi
}

for file; do
    description=$(readelf --wide --file-header --segments --dynamic --dyn-syms "$file") || exit 1

    expect "position-independent code" '^ *Type: +DYN '
    expect "read-only relocations (RELRO)" '^ *GNU_RELRO '
    expect "immediate binding, which makes RELRO full" '\(FLAGS_1\) .* NOW( |$)'
    expect "a stack that cannot be executed" '^ *GNU_STACK .* RW +0'
    expect "the stack protector" ' __stack_chk_fail@'
    if "$is_fortified"; then
        expect "fortified functions" ' __[a-z]+_chk@'
    fi
done
exit $status
