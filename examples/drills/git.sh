#!/bin/sh
# git under a drill: every commit must survive, and the work tree must match the last one.
# usage: boomfs drill SCENARIO --run "$PWD/git.sh run" --verify "$PWD/git.sh verify"
set -eu
acknowledged=${BOOMFS_DRILL_STATE:?run this script through boomfs drill}/commits
# Neither the user's settings nor the repository of a calling hook may apply.
for variable in $(git rev-parse --local-env-vars); do unset "$variable"; done
export GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_SYSTEM=/dev/null GIT_DIR="$PWD/.git"

case ${1:-} in
run)
    [ -d .git ] || git init --quiet
    for n in $(seq 5); do
        head -c 20000 /dev/urandom >"file$n"
        git add "file$n"
        git -c user.name=drill -c user.email=drill@localhost -c maintenance.auto=false \
            commit --quiet --message "Run $BOOMFS_DRILL_RUN, file $n"
        git rev-parse HEAD >>"$acknowledged"
    done
    git gc --quiet
    ;;
verify)
    git fsck --full --strict
    git rev-list --reverse HEAD | diff "$acknowledged" -
    # Without cached attributes in the index, git compares the contents.
    git read-tree HEAD
    git diff --exit-code --stat
    ;;
*)
    echo "usage: $0 run|verify" >&2
    exit 2
    ;;
esac
