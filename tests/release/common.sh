# shellcheck shell=sh
# Assertions for the release checks.

fail() {
    echo "${0##*/}: $*" >&2
    exit 1
}

# expect DESCRIPTION EXPECTED ACTUAL
expect() {
    [ "$2" = "$3" ] || fail "$1: expected '$2', got '$3'"
}

# wait_until COMMAND...: retries the command for about a minute, and reports its last output if it never succeeds.
wait_until() {
    deadline=$(($(date +%s) + 60))
    until last_output=$("$@" 2>&1); do
        [ "$(date +%s)" -lt "$deadline" ] || fail "timed out waiting for '$*': $last_output"
        sleep 0.2
    done
}

# start_postgres DIRECTORY: starts a server with the table `users`, and sets `origin` and `postgres_pid`.
start_postgres() {
    "$(dirname "$0")/../postgres" --port 0 >"$1/origin" &
    # shellcheck disable=SC2034 # for the caller
    postgres_pid=$!
    wait_until grep -q postgres "$1/origin"
    origin=$(cat "$1/origin")
    psql --quiet --no-psqlrc --set ON_ERROR_STOP=1 "$origin" <<'SQL'
CREATE TABLE users (id integer PRIMARY KEY, name text NOT NULL);
INSERT INTO users VALUES (1, 'first'), (2, 'second');
SQL
}

# request CURL_ARGUMENT...: sends the token in REDISCLI_AUTH, if there is one, as redis-cli does.
request() {
    echo "Authorization:${REDISCLI_AUTH:+ Bearer $REDISCLI_AUTH}" | curl --noproxy '*' --silent --header @- "$@"
}

# expect_rows HTTP_PORT RESP_PORT: reads one row over each protocol, so that each causes a load.
expect_rows() {
    wait_until request --fail --show-error "127.0.0.1:$1/v1/users/1"
    expect "row over HTTP" '{"id":1,"name":"first"}' "$(request "127.0.0.1:$1/v1/users/1")"
    expect "row over RESP" '{"id":2,"name":"second"}' "$(redis-cli -p "$2" GET users:2)"
}

# newer_deb DEB OUTPUT: repackages DEB as a later version with a changed frontend.toml.
newer_deb() {
    dpkg-deb --raw-extract "$1" "$2.tree"
    sed -i 's/^Version: .*/&+1/' "$2.tree/DEBIAN/control"
    echo "# A comment of the newer version." >>"$2.tree/etc/gcache/frontend.toml"
    dpkg-deb -Znone --build "$2.tree" "$2" >/dev/null
}
