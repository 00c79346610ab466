#!/bin/sh
# SQLite under a drill: every committed row must survive, in an intact database.
# usage: boomfs drill SCENARIO --run "$PWD/sqlite.sh run" --verify "$PWD/sqlite.sh verify"
set -eu
acknowledged=${BOOMFS_DRILL_STATE:?run this script through boomfs drill}/rows
sql() { sqlite3 -init /dev/null -bail ledger.db "$@"; }

case ${1:-} in
run)
    sql 'CREATE TABLE IF NOT EXISTS entry(id INTEGER PRIMARY KEY, body BLOB)'
    for _ in $(seq 10); do
        sql 'INSERT INTO entry(body) VALUES (randomblob(20000)) RETURNING id, hex(sha3(body))' >>"$acknowledged"
    done
    ;;
verify)
    result=$(sql 'PRAGMA integrity_check')
    echo "integrity check: $result"
    [ "$result" = ok ]
    sql 'SELECT id, hex(sha3(body)) FROM entry ORDER BY id' | diff "$acknowledged" -
    ;;
*)
    echo "usage: $0 run|verify" >&2
    exit 2
    ;;
esac
