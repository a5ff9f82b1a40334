#!/bin/sh
# Runs the quickstart as on a system without apt and libsystemd, in a path with a space. Takes about
# two minutes.
title="a system without apt and libsystemd"
. "$(dirname "$0")/../../support/script.sh"
. "$root/config/packaging/dependencies.sh"

# shellcheck disable=SC2086 # a list of names
install_packages $build_packages curl || fail "the packages cannot be installed"
work=$(mktemp -d) && mkdir "$work/my varve" && cd "$root" &&
    cp -a meson.build meson_options.txt api config include src systemd "$work/my varve" &&
    cd "$work/my varve" || fail "the sources cannot be copied"
echo 'has_apt() { false; }' >>config/packaging/dependencies.sh

# This pkg-config does not know the libraries in $HIDDEN.
cat >"$work/pkg-config" <<'END'
#!/bin/sh
for name in $HIDDEN; do
    case " $* " in *" $name "*) exit 1 ;; esac
done
exec pkg-config "$@"
END
chmod +x "$work/pkg-config"
export PKG_CONFIG="$work/pkg-config" CMAKE=false HIDDEN=libsystemd
unset BUILD_DIR NOTIFY_SOCKET

HIDDEN="jansson liblz4 libsystemd" sh config/quickstart.sh --version >log 2>&1 &&
    fail "the quickstart succeeds without jansson"
[ "$(grep '^  the ' log | xargs)" = "the library jansson the library liblz4" ] || fail "$(cat log)"
[ ! -e build ] || fail "the quickstart did not stop before the build"

sh config/quickstart.sh --version >log 2>&1 || fail "$(tail -30 log)"
sh config/quickstart.sh --listen "$address" >"$work/varved.log" 2>&1 &
daemon=$!
wait_for "http://$address/health/ready"
curl -sf -X PUT "http://$address/raw/hello" -d world >/dev/null &&
    curl -sf "http://$address/kv/hello" | grep -q d29ybGQ= || fail "the key is not stored"
stop_varved

# shellcheck disable=SC2016 # $$ is for the inner shell, which becomes varved
for variables in NOTIFY_SOCKET=/run/notify 'LISTEN_FDS=1 LISTEN_PID=$$'; do
    timeout 60 sh -c "$variables exec build/src/programs/varved --data-dir data" 2>log
    [ $? -eq 2 ] && grep -q 'without libsystemd' log || fail "with $variables: $(cat log)"
done
shown "the quickstart names what is missing, or serves; varved refuses what needs libsystemd"
