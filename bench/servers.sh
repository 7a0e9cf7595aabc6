# Starts nodes and frontends for the scripts in this directory, which set `a`, `keys`, `connections` and `apart` and
# then source it. All processes stop when the script exits.
# shellcheck shell=sh disable=SC2154 # what the scripts set

fail() {
    echo "${0##*/}: $*" >&2
    exit 1
}

dir=$(mktemp -d)
ids=""
trap 'for id in $ids; do kill "$id" 2>/dev/null || true; done; wait; rm -rf "$dir"' EXIT
trap 'exit 1' HUP INT TERM

awk -v keys="$keys" 'BEGIN {
    print "k,v"
    for (i = 1; i <= keys; i++) printf "%d,%0100d\n", i, i
}' >"$dir/rows.csv"
cat >"$dir/groups.toml" <<'GROUPS'
[groups.rows]
table = "rows"
key_column = "k"
value_column = "v"
ttl = "1h"
GROUPS

# ready EXECUTABLE HOST
ready() {
    tries=0
    until "$1" healthcheck --ready --host "$2" >/dev/null 2>&1; do
        tries=$((tries + 1))
        [ "$tries" -lt 100 ] || fail "$1 is not ready: $(tail -n 3 "$dir/$2.log")"
        sleep 0.1
    done
}

# run HOST EXECUTABLE ARGS...: starts a process at that address, and appends its PID to id
run() {
    at=$1
    shift
    "$@" --host "$at" >"$dir/$at.log" 2>&1 &
    id="$id $!"
    ids="$ids $!"
}

# start EXECUTABLE HOST SETTING: sets id to the PIDs of the processes that it starts
start() {
    id=""
    set -- "$1" "$2" ${3:+--set "$3"}
    executable=$1
    host=$2
    shift 2
    origin="memory:$dir/rows.csv"
    if [ -z "$apart" ]; then
        run "$host" "$executable" dev --nodes 1 --origin "$origin" --groups "$dir/groups.toml" "$@"
    else
        node=127.78.${host#127.77.}
        run "$node" "$executable" node --id one --seeds "$node" --data-dir "$dir/$node" --origin "$origin" "$@"
        ready "$executable" "$node"
        "$executable" group apply --seeds "$node" "$dir/groups.toml" >/dev/null || fail "no groups at $node"
        run "$host" "$executable" frontend --seeds "$node" "$@"
    fi
    ready "$executable" "$host"
}

# ticks IDS: prints the CPU time of the processes so far, in hundredths of a second
ticks() {
    for one in $1; do
        sed 's/.*) //' "/proc/$one/stat"
    done | awk '{ sum += $12 + $13 } END { print sum }'
}

# ask HOST SECONDS: reads cached keys with the load generator of `a` and `connections` clients; writes report.json
ask() {
    "$a" loadgen --url "http://$1:9999" --group rows --keys "$keys" --distribution uniform \
        --connections "$connections" --duration "$2s" --json "$dir/report.json" >/dev/null || fail "$1 does not answer"
}

# requests: prints the number of completed requests in that report
requests() {
    sed -n 's/^ *"answered_requests": \([0-9]*\).*/\1/p' "$dir/report.json"
}
