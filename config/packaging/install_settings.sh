#!/bin/sh
# Called by `meson install`: puts the annotated settings where varved reads them, but never over a
# file that is there, for somebody may have changed it.
#
#   install_settings.sh SHIPPED_FILE SETTINGS_FILE
set -eu
shipped=${DESTDIR:-}$1
settings=${DESTDIR:-}$2
if [ -e "$settings" ] || [ -L "$settings" ]; then
    exit 0
fi
mkdir -p "${settings%/*}"
# It is whole or not there.
trap 'rm -f "$settings.new"' EXIT
cp "$shipped" "$settings.new"
chmod 644 "$settings.new"
mv "$settings.new" "$settings"
