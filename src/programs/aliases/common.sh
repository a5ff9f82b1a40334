#!/bin/sh
# shellcheck shell=sh disable=SC2154 # each script sets $folder and $help
# Read by each script of this folder, with the script's arguments. Answers --help, and puts the
# varve and varve-tool of the same build or installation first into PATH.
set -eu

programs='@programs@'
case $programs in
/*) PATH=$programs:$PATH ;;
*) PATH=$folder/$programs:$PATH ;;
esac

# The option may stand in place of the action or of its key. A value may be anything.
for word in "${1-}" "${2-}"; do
    case $word in
    --help | -h)
        printf '%s\n' "$help"
        exit
        ;;
    esac
done

wrong_usage() {
    printf '%s\n' "$help" >&2
    exit 2
}

# Like varve get, which ends the value with a line feed only on a terminal.
get_line() {
    varve get "$@"
    [ -t 1 ] || echo
}
