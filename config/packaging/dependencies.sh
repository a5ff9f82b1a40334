# shellcheck shell=sh
# Read by quickstart.sh, cluster.sh and tests/run.sh: the packages of Debian 12 and 13 that varve
# needs, and how to get those that are missing. On other systems, it only says what is missing.

# libcurl only recommends ca-certificates, but without them it refuses every https:// URL.
# shellcheck disable=SC2034 # for those who read this file
build_packages="gcc libc6-dev binutils meson ninja-build pkgconf libmicrohttpd-dev libgnutls28-dev
    libjansson-dev libexpat1-dev libnghttp2-dev libprotobuf-c-dev protobuf-c-compiler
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

has_apt() {
    command -v dpkg-query >/dev/null && command -v apt-get >/dev/null
}

# Each check_* function prints a line for every thing that is missing, and nothing else.
check_programs() {
    for program; do
        command -v "$program" >/dev/null || echo "  the program $program"
    done
}

# check_header LIBRARY HEADER
check_header() {
    # shellcheck disable=SC2086 # a command with its arguments, and lists of flags
    echo "#include <$2>" | ${CC:-gcc} ${CPPFLAGS:-} ${CFLAGS:-} -E - >/dev/null 2>&1 ||
        echo "  the library $1"
}

# check_library NAME [OLDEST_VERSION], by the name that pkg-config knows.
check_library() {
    "${PKG_CONFIG:-pkg-config}" --atleast-version="${2:-0}" "$1" 2>/dev/null ||
        echo "  the library $1${2:+, $2 or later}"
}

# Looks for what a Debian package would provide. Packages that are not listed pass: the build does
# without libsystemd and scdoc, and the tests look for their other tools themselves.
check_package_contents() {
    case $1 in
    gcc)
        compiler=${CC:-gcc}
        check_programs "${compiler%% *}"
        ;;
    meson | curl | python3) check_programs "$1" ;;
    binutils) check_programs ar objcopy ;;
    ninja-build) check_programs ninja ;;
    pkgconf) check_programs "${PKG_CONFIG:-pkg-config}" ;;
    protobuf-c-compiler) check_programs protoc-c ;;
    python3-yaml) python3 -c 'import yaml' 2>/dev/null || echo "  the Python module yaml" ;;
    libc6-dev) check_header libc stdio.h ;;
    libb64-dev) check_header libb64 b64/cencode.h ;;
    check) check_library check ;;
    libcurl4-openssl-dev) check_library libcurl 7.81 ;;
    libexpat1-dev) check_library expat ;;
    libgmp-dev) check_library gmp ;;
    libgnutls28-dev) check_library gnutls ;;
    libjansson-dev) check_library jansson ;;
    libmicrohttpd-dev) check_library libmicrohttpd 0.9.75 ;;
    nettle-dev) check_library nettle && check_library hogweed ;;
    libedit-dev | liblz4-dev | libnghttp2-dev | libprotobuf-c-dev | libxxhash-dev | libzstd-dev)
        check_library "${1%-dev}"
        ;;
    esac
}

# For systems without apt: names all that is missing of these packages, and fails if anything is.
require_package_contents() {
    missing=$(for package; do check_package_contents "$package"; done)
    [ -n "$missing" ] || return 0
    cat >&2 <<END
These are missing:
$missing
Install them with this system's package manager, and run this again. Libraries need their
headers (packages named -dev or -devel), and are found only with pkg-config and a compiler.
END
    return 1
}

# install_packages PACKAGE...: asks nothing, and touches neither apt nor the network when all is
# there.
install_packages() {
    if ! has_apt; then
        require_package_contents "$@"
        return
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
    if ! has_apt; then
        echo "The programs etcd and etcdctl, 3.4 or later, must be in the path." >&2
        return 1
    fi
    echo "Fetching etcd"
    extract_packages build-tools/etcd-package etcd-server etcd-client &&
        mv build-tools/etcd-package/usr/bin/etcd* build-tools &&
        rm -r build-tools/etcd-package
}
