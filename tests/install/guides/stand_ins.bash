# shellcheck shell=bash
# Replaces every program in a rehearsal (see rehearsal.py), where PATH finds nothing. Each call is
# appended to /calls. The call that equals $FAILING fails, and most others print $PASTE and succeed.

command_not_found_handle() {
    local call="${*//$'\n'/ }" input earlier
    case $1 in
    sudo | env)
        shift
        while [[ ${1-} == -* || ${1-} == *=* ]]; do
            [[ $1 != -u ]] || shift
            shift
        done
        "$@"
        return
        ;;
    sh | bash)
        if [[ $2 == -*c ]]; then
            /usr/bin/bash "${@:2}"
            return
        fi
        ;;
    esac

    # Reading all input first puts the calls of a pipeline in order.
    input=$(/usr/bin/cat)
    earlier=$(/usr/bin/grep -cxF -e "$call" /calls)
    ((earlier < 10)) || kill -KILL 0 # a loop that never ends
    printf '%s\n' "$call" >>/calls
    [[ $call != "$FAILING" ]] || return 1
    printf '%s' "${input:+$input$'\n'}" | stand_in "$@"
}

stand_in() {
    case $1 in
    # Scripts branch on the status of these.
    test | mkdir | mktemp | ln | cmp) /usr/bin/"$1" "${@:2}" ;;
    grep) if [[ -f ${!#} ]]; then /usr/bin/grep "${@:2}"; else /usr/bin/grep .; fi ;;

    # These succeed even if a file that the reader would have is missing here.
    cat | cp | mv | rm | sed | tee | touch | tr | truncate) /usr/bin/"$1" "${@:2}" || : ;;
    install)
        local arguments=()
        while shift && (($#)); do
            if [[ $1 == -[go] ]]; then shift; else arguments+=("$1"); fi # there are no users here
        done
        /usr/bin/install "${arguments[@]}" || :
        ;;

    *)
        # Programs reject a name that is taken, such as that of a token or a backup.
        if [[ $* == *' create '* ]] && /usr/bin/grep -qxF -e "$*" /earlier-calls; then
            return 1
        fi
        echo "$PASTE"
        ;;
    esac
}
