# shellcheck shell=sh
# Read by quickstart.sh, cluster.sh and tests/run.sh: the packages of Debian 12 and 13 that varve
# needs, and how to get those that are missing.

# libcurl only recommends ca-certificates, but without them it refuses every https:// URL.
# shellcheck disable=SC2034 # for those who read this file
build_packages="gcc libc6-dev binutils meson ninja-build pkgconf libmicrohttpd-dev libgnutls28-dev
    libjansson-dev libnghttp2-dev libprotobuf-c-dev protobuf-c-compiler
    nettle-dev libgmp-dev libb64-dev libsystemd-dev libxxhash-dev liblz4-dev
    libzstd-dev libcurl4-openssl-dev ca-certificates libedit-dev scdoc
    python3-yaml"

# Says which of the packages named are not installed.
missing_packages() {
    for package; do
        case " $(dpkg-query -W -f='${db:Status-Status} ' "$package" 2>/dev/null)" in
        *" installed "*) ;;
        *) printf ' %s' "$package" ;;
        esac
    done
}

# Whether as_root works. sudo asks for a password only on a terminal.
can_be_root() {
    [ "$(id -u)" -eq 0 ] && return
    command -v sudo >/dev/null || return
    sudo -n true 2>/dev/null || { [ -t 0 ] && sudo -v; }
}

as_root() {
    if [ "$(id -u)" -eq 0 ]; then
        "$@"
    else
        sudo "$@"
    fi
}

# Asks nothing, and touches neither apt nor the network when all is there.
install_packages() {
    if ! command -v dpkg-query >/dev/null; then
        echo "This is not Debian: what is needed must be there already: $*" >&2
        return 0
    fi
    missing=$(missing_packages "$@")
    [ -n "$missing" ] || return 0
    if ! can_be_root; then
        echo "Packages are missing, and only root can install them. This does it:" >&2
        echo "apt-get install --no-install-recommends$missing" >&2
        return 1
    fi
    echo "Installing:$missing"
    as_root env DEBIAN_FRONTEND=noninteractive apt-get -qq -o DPkg::Lock::Timeout=120 update \
        </dev/null || return 1
    # shellcheck disable=SC2086 # a list of names
    as_root env DEBIAN_FRONTEND=noninteractive apt-get -qq -y --no-install-recommends \
        -o DPkg::Lock::Timeout=120 -o Dpkg::Use-Pty=0 install $missing </dev/null >/dev/null
}

# extract_packages FOLDER PACKAGE...: downloads packages and unpacks their files there. That is for
# servers, whose packages would start them if they were installed.
extract_packages() (
    mkdir -p "$1" && cd "$1" || exit 1
    shift
    if [ -z "$(apt-cache pkgnames "$1")" ] && can_be_root; then
        as_root apt-get -qq -o DPkg::Lock::Timeout=120 update </dev/null || exit 1
    fi
    apt-get -qq -o APT::Sandbox::User=root download "$@" </dev/null || exit 1
    for package in ./*.deb; do
        dpkg-deb --extract "$package" . || exit 1
    done
)

# Puts etcd and etcdctl into ./build-tools, unless they are in the path.
install_etcd() {
    command -v etcd >/dev/null && command -v etcdctl >/dev/null && return 0
    echo "Fetching etcd"
    extract_packages build-tools/etcd-package etcd-server etcd-client &&
        mv build-tools/etcd-package/usr/bin/etcd* build-tools &&
        rm -r build-tools/etcd-package
}
