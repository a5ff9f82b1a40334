#!/bin/sh
# Makes the portable archive of these sources, on Debian 12 or 13. It brings its own libraries, for
# other distributions on the same kind of processor. README.md describes it.
#
#   config/packaging/archive.sh [FOLDER]
#
# It is put into FOLDER, by default ./packages. What is missing to build it is installed.
set -eu
umask 022
top=$(cd "$(dirname "$0")/../.." && pwd)
mkdir -p "${1:-packages}"
folder=$(cd "${1:-packages}" && pwd)

. "$top/config/packaging/dependencies.sh"
if ! has_apt; then
    echo "config/packaging/archive.sh: this needs Debian, whose libraries go into the archive" >&2
    exit 1
fi
# shellcheck disable=SC2086 # a list of names
install_debian_packages $build_packages python3-setuptools python3-wheel
require_package_contents gcc

name=varve-$(sed -n "s/^  version: '\(.*\)',$/\1/p" "$top/meson.build")-linux-$(uname -m)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' INT TERM HUP
tree=$work/$name
libraries=$tree/lib/varve docs=$tree/share/doc/varve licenses=$tree/share/doc/varve/licenses

# The tree is an installation, without the libraries for C. Only the units name /usr/local.
build_tree() {
    CC=${CC:-gcc} meson setup "$work/build" "$top" --prefix=/usr/local --sysconfdir=/etc \
        -Dtests=false -Db_lto=true -Dstrip=true -Dsystemd=enabled
    meson install -C "$work/build" --quiet --destdir "$work/installed"
    mv "$work/installed/usr/local" "$tree"
    rm -r "$tree/include" "$tree/lib/pkgconfig" "$tree"/lib/libvarve*

    extract_packages "$work/etcd" etcd-server
    install -D "$work/etcd/usr/bin/etcd" "$tree/libexec/varved/etcd"
}

add_documents_and_clients() {
    tar -C "$top" -c --exclude=node_modules --exclude=__pycache__ README.md CHANGELOG.md LICENSE \
        .github/SECURITY.md api src/cluster/README.md src/cluster/replication/README.md \
        src/cluster/etcd/README.md src/format/FORMAT.md \
        tests/bench/RESULTS.md tests/bench/secondary.txt tests/bench/figures.svg |
        tar -C "$docs" -x --no-same-permissions

    # pip cannot build a package in a folder that it may not write to.
    cp -R "$top/api/clients/python" "$work/python"
    (cd "$work/python" && /usr/bin/python3 -c 'import sys, setuptools.build_meta as backend
backend.build_wheel(sys.argv[1])' "$tree/share/varve" >/dev/null)
}

# Copies what the programs load, and lists those files in $work/loaded.
add_libraries() {
    ldd "$tree"/bin/* "$tree/libexec/varved/etcd" >"$work/ldd"
    sed -n 's|^[^/]*\(/.*\) (0x.*|\1|p' "$work/ldd" | sort -u >"$work/loaded"
    # glibc opens this one if a thread is cancelled. It has to be Debian's, not the compiler's.
    dpkg-query --listfiles libgcc-s1 | grep '/libgcc_s\.so\.1$' >>"$work/loaded"

    mkdir -p "$libraries/loader"
    xargs cp --dereference --target-directory="$libraries" <"$work/loaded"
}

# replace_by_launcher PROGRAM PATH_TO_LIBRARIES
replace_by_launcher() {
    mv "$1" "$libraries"
    ln -sr "$libraries"/ld-linux* "$libraries/loader/${1##*/}"
    gcc -O2 -Wall -Wextra -Werror -static-pie -s -DLIBRARIES="\"$2\"" -o "$1" \
        "$top/config/packaging/launcher.c"
}

# Prints a package for each of the Go modules that are linked into etcd.
packages_in_etcd() {
    sources=$(dpkg-deb --show --showformat='${Built-Using}, ${Static-Built-Using}' \
        "$work"/etcd/*.deb)
    apt-cache dumpavail | awk -v sources=" $sources" '
        /^Package:/ { package = source = $2 }
        /^Source:/ { source = $2 }
        /^Size:/ && index(sources, " " source " (") && package ~ /-(dev|src)$/ {
            chosen[source] = package
        }
        END { for (source in chosen) print chosen[source] }'
}

add_licenses() {
    mkdir "$licenses"
    cp -R /usr/share/common-licenses "$licenses" # Debian's files refer to these
    {
        echo "The libraries and etcd are the unchanged files of Debian $(cat /etc/debian_version)."
        echo "There, 'apt-get source NAME=VERSION' fetches their sources:"
        echo
    } >"$licenses/SOURCES"

    # libb64 is linked statically, so the programs do not load it.
    gcc -print-file-name=libb64.a >>"$work/loaded"

    # dpkg knows a library under either /lib or /usr/lib.
    # shellcheck disable=SC2016 # not for the shell
    format='${source:Package}=${source:Version}\n'
    while read -r library; do
        owner=$(dpkg-query --search "*$(realpath "$library" | sed 's|^/usr||')")
        cp "/usr/share/doc/${owner%%:*}/copyright" "$licenses/${owner%%:*}"
        dpkg-query --show --showformat="$format" "${owner%%: *}"
    done <"$work/loaded" >"$work/sources"
    dpkg-deb --show --showformat="$format" "$work"/etcd/*.deb >>"$work/sources"
    sort -u "$work/sources" >>"$licenses/SOURCES"

    # shellcheck disable=SC2046 # a list of names
    extract_packages "$work/etcd" $(packages_in_etcd)
    for package in "$work"/etcd/usr/share/doc/*; do
        cp "$package/copyright" "$licenses/${package##*/}"
    done
}

build_tree
add_documents_and_clients
add_libraries
for program in "$tree"/bin/*; do
    replace_by_launcher "$program" ../lib/varve
done
replace_by_launcher "$tree/libexec/varved/etcd" ../../lib/varve
add_licenses

tar -C "$work" -c -z --sort=name --owner=0 --group=0 --numeric-owner -f "$work/$name.tar.gz" "$name"
mv "$work/$name.tar.gz" "$folder"
ls "$folder/$name.tar.gz"
