#!/bin/sh
# The work of holder.py, as the command of varve lock. If varve is stopped or killed, it continues
# until the watchdog kills it.
key=$1 journal=$2 steps=0
holder=$(echo "$VARVE_LOCK_ID" | cut -d : -f 2) # the id is HOST:PID:RANDOM

varve_is_stopped_or_gone() {
    ! grep -qs '^State:.[RSD]' "/proc/$holder/status"
}

while [ $((steps += 1)) -le 2 ] || varve_is_stopped_or_gone; do
    echo "works $VARVE_LOCK_REVISION $(date +%s.%N) $holder command" >>"$journal"
    sleep 0.05
    "$VARVE" --timeout 2s batch >/dev/null 2>&1 <<END
{"op":"check","key":"$key","value":"$VARVE_LOCK_ID","encoding":"utf8"}
{"op":"put","key":"$key/result","value":"$VARVE_LOCK_REVISION $VARVE_LOCK_ID","encoding":"utf8"}
END
done
exit 0
