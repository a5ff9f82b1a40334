#!/bin/sh
# Tries varve out: installs what is missing on Debian 12 and 13, makes a release build in ./build
# and runs varved in the foreground on 127.0.0.1:7070 with its data in ./data. Ctrl-C stops it
# cleanly. Arguments are passed on to varved; `--data-dir DIR` puts the data elsewhere. Without
# arguments, `varve backup create` writes to ./backups. On a Linux without apt, it installs
# nothing: it names all that is missing, and stops.
#
# It needs GCC 16 or later, and uses the gcc in the path unless CC selects another compiler. CFLAGS
# adds flags. BUILD_DIR selects another directory for build and data, for read-only sources.
# tests/run.sh uses the same build.
set -eu
unset CDPATH # with it, cd prints the folder
top=$(cd "$(dirname "$0")/.." && pwd)
mkdir -p "${BUILD_DIR:=$top}"
cd "$BUILD_DIR"

. "$top/config/packaging/shared_build.sh"

# Except for the compiler, use Debian's own programs, whatever else the machine has in its path.
PATH=/usr/sbin:/usr/bin:/sbin:/bin:$PATH
export PATH

prepare() {
    build_to_try_out || return 1
    # Only the examples need curl.
    install_packages curl || echo "Continuing without curl."
}
with_build_lock prepare

# The address is varved's own default.
VARVE_DATA_DIR=${VARVE_DATA_DIR:-data}
export VARVE_DATA_DIR
if [ $# -eq 0 ] && [ -z "${VARVE_BACKUP_DIR:-}${VARVE_CONFIG:-}" ]; then
    mkdir -p backups
    export VARVE_BACKUP_DIR=backups
fi
address=$("$build/src/programs/varved" "$@" --print-config 2>/dev/null | sed -n 's/^listen = //p')
if [ -n "$address" ]; then
    url=$(shell_quote "http://$address/raw/example/hello") # IPv6 has brackets
    echo "To try it, in another terminal:"
    echo "  curl -X PUT $url -d world"
    echo "  curl $url"
    echo "The console, in a browser: http://$address/ui"
fi
exec "$build/src/programs/varved" "$@"
