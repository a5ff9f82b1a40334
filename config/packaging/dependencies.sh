# shellcheck shell=sh
# Read by the scripts that build or test varve: the packages of Debian 12 and 13 that it needs, and
# how to get those that are missing. On other systems, it only says what is missing. Nothing here
# removes a package.

# libcurl only recommends ca-certificates, but without them it refuses every https:// URL.
# shellcheck disable=SC2034 # for those who read this file
build_packages="gcc libc6-dev binutils meson ninja-build pkgconf libmicrohttpd-dev libgnutls28-dev
    libjansson-dev libexpat1-dev libnghttp2-dev libprotobuf-c-dev protobuf-c-compiler
    nettle-dev libgmp-dev libb64-dev libsystemd-dev libxxhash-dev liblz4-dev
    libzstd-dev libcurl4-openssl-dev ca-certificates libedit-dev scdoc
    python3-yaml"

# The user's gcc. Read this file before you put Debian's programs first in the path, because the gcc
# of Debian 12 and 13 is too old.
default_cc=$(command -v gcc || echo gcc)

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

# What the machine has. Each check_* function prints a line for every thing that is missing, and
# nothing else.

check_programs() {
    for program; do
        command -v "$program" >/dev/null || echo "  the program $program"
    done
}

# Requires the same versions as config/compiler/meson.build.
check_compiler() {
    # shellcheck disable=SC2086 # a command with its arguments
    printf '#if __GNUC__ < 16 && __clang_major__ < 19\n#error\n#endif\n' |
        ${CC:-$default_cc} -E -x c - >/dev/null 2>&1 ||
        echo "  GCC 16 or later (${CC:-$default_cc} is older or absent), or CC=clang-19"
}

# compile_with COMPILER HEADER [FLAG...]: builds an empty program that includes HEADER. On failure,
# prints the compiler's messages.
compile_with() (
    compiler=$1 header=$2
    shift 2
    output=$(mktemp 2>&1) || { echo "$output" && exit 1; }
    trap 'rm -f "$output"' EXIT
    # shellcheck disable=SC2086 # a command with its arguments, and lists of flags
    printf '#include <stdio.h>\n#include <%s>\nint main(void) { return 0; }\n' "$header" |
        $compiler ${CPPFLAGS:-} ${CFLAGS:-} -w -x c - -x none ${LDFLAGS:-} "$@" -o "$output" 2>&1
)

# check_compiles LIBRARY HEADER [FLAG...]: a library counts only if the compiler can use it. One
# with its own C library or for another processor does not see those of the system.
check_compiles() (
    library=$1
    shift
    messages=$(compile_with "${CC:-$default_cc}" "$@") && exit
    if [ -n "${CC:-}" ] && compile_with "$default_cc" "$@" >/dev/null; then
        echo "  the library $library, but only for the compiler in CC ($CC); gcc finds it"
    else
        echo "  the library $library"
    fi
    printf '%s\n' "$messages" | grep -m 1 -i -e error -e cannot -e 'not found' | sed 's/^/    /'
)

# check_library NAME HEADER [OLDEST_VERSION], by the name that pkg-config knows.
check_library() {
    if ! "${PKG_CONFIG:-pkg-config}" --atleast-version="${3:-0}" "$1" 2>/dev/null; then
        echo "  the library $1${3:+, $3 or later}"
        return
    fi
    # shellcheck disable=SC2046 # a list of flags
    check_compiles "$1" "$2" $("${PKG_CONFIG:-pkg-config}" --cflags --libs "$1")
}

# check_package_contents PACKAGE: looks for what a Debian package would provide. Fails, without a
# word, for a package that is not listed here: the build does without libsystemd and scdoc, and the
# tests look for their other tools themselves.
check_package_contents() {
    case $1 in
    gcc) check_compiler ;;
    meson)
        printf '0.59\n%s\n' "$(meson --version 2>/dev/null)" | sort -c -V 2>/dev/null ||
            echo "  the program meson, 0.59 or later"
        ;;
    nodejs)
        node -e 'process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)' 2>/dev/null ||
            echo "  Node.js 26 or later, as node in the path"
        ;;
    curl | npm | python3) check_programs "$1" ;;
    binutils) check_programs ar objcopy ;;
    ninja-build) check_programs ninja ;;
    pkgconf) check_programs "${PKG_CONFIG:-pkg-config}" ;;
    protobuf-c-compiler) check_programs protoc-c ;;
    python3-yaml) python3 -c 'import yaml' 2>/dev/null || echo "  the Python module yaml" ;;
    libc6-dev) check_compiles libc stdio.h ;;
    libb64-dev) check_compiles libb64 b64/cencode.h -lb64 ;;
    check) check_library check check.h ;;
    libcurl4-openssl-dev) check_library libcurl curl/curl.h 7.81 ;;
    libedit-dev) check_library libedit histedit.h ;;
    libexpat1-dev) check_library expat expat.h ;;
    libgmp-dev) check_library gmp gmp.h ;;
    libgnutls28-dev) check_library gnutls gnutls/gnutls.h ;;
    libjansson-dev) check_library jansson jansson.h ;;
    liblz4-dev) check_library liblz4 lz4.h ;;
    libmicrohttpd-dev) check_library libmicrohttpd microhttpd.h 0.9.75 ;;
    libnghttp2-dev) check_library libnghttp2 nghttp2/nghttp2.h ;;
    libprotobuf-c-dev) check_library libprotobuf-c protobuf-c/protobuf-c.h ;;
    libxxhash-dev) check_library libxxhash xxhash.h ;;
    libzstd-dev) check_library libzstd zstd.h ;;
    nettle-dev)
        check_library nettle nettle/sha2.h
        check_library hogweed nettle/ecc.h
        ;;
    *) return 1 ;;
    esac
}

# require_package_contents PACKAGE...: names all that is missing of them, and fails if anything is.
require_package_contents() {
    missing=$(for package; do check_package_contents "$package" || true; done)
    [ -n "$missing" ] || return 0
    cat >&2 <<END
These are missing:
$missing
Install them and run this again. Libraries need their headers (packages named -dev or -devel),
and are found only with pkg-config and a compiler.
END
    return 1
}

# Debian's packages.

# is_installed PACKAGE: any build of libcurl counts. They conflict, so only one can be installed.
is_installed() {
    [ "$1" != libcurl4-openssl-dev ] || set -- 'libcurl4-*-dev'
    dpkg-query -W -f='${db:Status-Status}\n' "$1" 2>/dev/null | grep -qx installed
}

# has_substitute PACKAGE: whether the machine has its contents from elsewhere, such as /usr/local.
has_substitute() {
    case $1 in
    # Another Python does not count, because Debian's takes precedence as soon as it is installed.
    python3*) false ;;
    # One that belongs to another package manager would not find Debian's libraries.
    pkgconf) pkg-config --variable=pc_path pkg-config 2>/dev/null | grep -q /usr/share/pkgconfig ;;
    *) lacks=$(check_package_contents "$1") && [ -z "$lacks" ] ;;
    esac
}

# run_apt ARGUMENT...: runs apt-get as root. It asks nothing, and waits for another apt to finish.
run_apt() {
    as_root env DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=120 \
        -o Dpkg::Use-Pty=0 "$@" </dev/null
}

# A dead source makes apt fail, but the other lists are updated, and may be all that is needed.
update_package_lists() {
    run_apt -qq update || echo "Continuing with the package lists that apt has."
}

# apt_install [OPTION...] [PACKAGE...]: installs, unless that would remove a package. Sets
# $apt_output to what apt has printed.
apt_install() {
    apt_output=$(run_apt -q -y --no-remove --no-install-recommends install "$@" 2>&1)
}

# After an interrupted installation, apt refuses to work, and $apt_output names one of these two
# commands. Fails if apt has another reason.
finish_interrupted_installation() {
    case $apt_output in
    *"dpkg --configure -a"* | *"--fix-broken install"*) ;;
    *) return 1 ;;
    esac
    echo "Finishing an installation that was interrupted"
    # dpkg fails for a package whose dependencies were not unpacked yet. apt then supplies them.
    as_root env DEBIAN_FRONTEND=noninteractive dpkg --configure -a </dev/null >/dev/null 2>&1 || true
    apt_install --fix-broken
}

# install_debian_packages PACKAGE...: installs those that dpkg does not have. It touches neither apt
# nor the network if all are there.
install_debian_packages() {
    missing=$(for package; do is_installed "$package" || printf ' %s' "$package"; done)
    [ -n "$missing" ] || return 0
    if ! can_be_root; then
        echo "Packages are missing, and only root can install them. This does it:" >&2
        echo "apt-get install --no-remove --no-install-recommends$missing" >&2
        return 1
    fi

    echo "Installing:$missing"
    update_package_lists
    # shellcheck disable=SC2086 # a list of names
    apt_install $missing || { finish_interrupted_installation && apt_install $missing; } && return
    echo "These packages are missing, and apt cannot install them:$missing" >&2
    printf '%s\n' "apt's reason:" "$apt_output" | sed '2,$s/^/  | /' >&2
    return 1
}

# install_packages PACKAGE...: makes sure that the machine has the contents of these packages. Where
# there is apt, it installs what is missing. Otherwise it says what that is, and fails.
install_packages() {
    if has_apt; then
        # shellcheck disable=SC2046 # a list of names
        install_debian_packages $(for package; do
            is_installed "$package" || has_substitute "$package" || echo "$package"
        done) || return 1
    fi
    require_package_contents "$@"
}

# extract_packages FOLDER PACKAGE...: downloads packages and unpacks their files there. That is for
# servers, whose packages would start them if they were installed.
extract_packages() (
    mkdir -p "$1" && cd "$1" || exit 1
    shift
    set -- -qq -o APT::Sandbox::User=root download "$@"

    # apt's lists may be absent, or name versions that the mirror no longer has.
    if ! apt-get "$@" </dev/null 2>/dev/null; then
        ! can_be_root || update_package_lists
        apt-get "$@" </dev/null || exit 1
    fi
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
