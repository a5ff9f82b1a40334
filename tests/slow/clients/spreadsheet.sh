#!/bin/sh
# LibreOffice shows the formulas in a CSV export as text. It evaluates the same cells without
# their apostrophes, which proves that it would have run them.
#
#   tests/slow/clients/spreadsheet.sh
title="spreadsheet"
. "$(dirname "$0")/../../support/script.sh"
. "$root/config/packaging/dependencies.sh"

# Prints what LibreOffice shows for the CSV file $1. It splits at commas, semicolons, and tabs,
# trims spaces, and evaluates formulas.
show() {
    soffice "-env:UserInstallation=file://$work/profile" --headless \
        --infilter='CSV:44/59/9,34,76,1,,0,false,true,false,false,true,0,true' \
        --convert-to csv --outdir "$work/shown" "$1" >&2 && cat "$work/shown/$1"
}

command -v soffice >/dev/null || install_packages libreoffice-calc-nogui || fail "no LibreOffice"
prepare
cd "$work" || fail "no directory to work in"
varve="$build/src/programs/varve"
"$varve" --url ./store put k '{"=6*7":"=6*7", "plus":"+6*7", "minus":"-6*7", "at":"@SUM(6*7)",
    "space":" =6*7", "split":"a;=6*7"}' &&
    "$varve" --url ./store export --format csv >escaped.csv || fail "cannot export"
tr -d "'" <escaped.csv >plain.csv

show plain.csv | grep 42 || fail "LibreOffice doesn't evaluate formulas, so this proves nothing"
show escaped.csv >escaped.shown || fail "LibreOffice cannot open the export"
cat escaped.shown
[ "$(grep -o '6\*7' escaped.shown | wc -l)" -eq "$(grep -o '6\*7' escaped.csv | wc -l)" ] ||
    fail "a formula was evaluated"
shown "LibreOffice shows each exported formula as text"
