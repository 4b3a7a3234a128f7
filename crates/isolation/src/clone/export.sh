#!/bin/sh
# Runs in a sandbox, in the clone of a command that has exited. Commits what the command left uncommitted, and writes the
# branches with new commits to standard output as a bundle. Standard input has the commits to leave out.
set -e
git() { command git -c core.hooksPath=/dev/null -c core.fsmonitor=false -c commit.gpgSign=false "$@"; }
known=$(cat)

# A killed git may have left its lock.
rm -f .git/index.lock
git add --all
has_new_repository=$(git diff --cached --raw --diff-filter=A | grep '^:000000 160000' || true)
if ! git diff --cached --quiet; then
    git -c user.name=Evermint -c user.email=evermint@localhost commit --quiet --message "Uncommitted changes of an isolated command" >&2
fi
git symbolic-ref --quiet HEAD >&2 || git update-ref refs/heads/detached-head HEAD

new_commits=$(printf '%s\n' "$known" | git rev-list --count --branches --stdin)
[ "$new_commits" = 0 ] || printf '%s\n' "$known" | git bundle create - --branches --stdin

# This work is in no branch.
[ "$(git for-each-ref refs/tags)" = "$(cat .git/evermint-tags)" ] || exit 3
if [ -n "$has_new_repository" ] || [ -n "$(git stash list)" ] || [ -d .git/worktrees ] || [ -d .git/modules ]; then
    exit 3
fi
