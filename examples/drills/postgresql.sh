#!/bin/sh
# PostgreSQL under a drill: every committed transfer must survive, and the balances must add up.
# usage: boomfs drill SCENARIO --run "$PWD/postgresql.sh run" --verify "$PWD/postgresql.sh verify"
set -eu
acknowledged=${BOOMFS_DRILL_STATE:?run this script through boomfs drill}/transactions
for directory in /usr/lib/postgresql/*/bin; do PATH=$directory:$PATH; done
# pgbench replaces its tables, so it must not reach another server.
for variable in $(env | sed -n 's/^\(PG[A-Z]*\)=.*/\1/p'); do unset "$variable"; done
# The server listens only on a socket in this directory.
PGHOST=$(mktemp -d)
trap 'rm -rf "$PGHOST"' EXIT
export PGHOST PGDATA="$PWD/data" PGUSER=drill PGDATABASE=postgres

# The server refuses to run as root.
if [ "$(id -u)" = 0 ]; then
    chown nobody . "$PGHOST"
    as_owner() { setpriv --reuid=nobody --regid="$(id -g nobody)" --clear-groups "$@"; }
else
    as_owner() { "$@"; }
fi

# pg_ctl would move the server out of the process group that the drill cleans up.
start() {
    as_owner postgres -k "$PGHOST" -c listen_addresses= &
    until pg_isready --quiet; do
        kill -0 $!
        sleep 0.2
    done
}

stop() {
    as_owner pg_ctl stop --no-wait --mode=fast
    wait $!
}

case ${1:-} in
run)
    [ "$BOOMFS_DRILL_RUN" != 1 ] || as_owner initdb --data-checksums --auth=trust --username=drill --wal-segsize=1
    start
    [ "$BOOMFS_DRILL_RUN" != 1 ] || pgbench --initialize --quiet
    pgbench --no-vacuum --client=2 --transactions=100
    echo $((200 * BOOMFS_DRILL_RUN)) >"$acknowledged"
    stop
    ;;
verify)
    start
    found=$(psql --no-psqlrc --no-align --tuples-only --command \
        'SELECT count(*), sum(delta) = (SELECT sum(abalance) FROM pgbench_accounts) FROM pgbench_history')
    stop
    as_owner pg_checksums --check
    echo "transactions: ${found%|*}, acknowledged: $(cat "$acknowledged"), balances add up: ${found#*|}"
    [ "${found%|*}" -ge "$(cat "$acknowledged")" ]
    [ "${found#*|}" = t ]
    ;;
*)
    echo "usage: $0 run|verify" >&2
    exit 2
    ;;
esac
