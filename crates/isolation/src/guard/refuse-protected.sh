#!/bin/sh
# Added by `evermint agent run --isolate`, only inside the sandbox.
# Refuses a rebase or a merge before it starts if it would change a file that is read-only there.

# Fails if `git diff` shows a protected file for the given commits.
check() {
    {
        # Other worktrees share this hook, and have no read-only files.
        read -r checkout && [ "$checkout" = "$(git rev-parse --show-toplevel)" ] || return 0
        set -- "$@" --
        while IFS= read -r path; do set -- "$@" ":(top,literal)$path"; done
    } <"${0%/*}/evermint-protected"

    changed=$(git diff --name-only "$@" 2>/dev/null)
    [ -n "$changed" ] || return 0
    printf '%s\n' "evermint: nothing was changed, because these files are read-only in the sandbox:" "$changed" \
        "Run this command outside the sandbox, or start the sandbox with --clone, or with --write for these files." >&2
    exit 1
}

case $0 in
*/pre-rebase)
    # A rebase onto another history begins with a checkout of its upstream.
    [ "$1" = --root ] || git merge-base --is-ancestor "$1" "${2:-HEAD}" || check HEAD "$1"
    ;;
*/reference-transaction)
    # git has no hook before a fast-forward. But a merge first records ORIG_HEAD, with a variable for each merged commit.
    read -r _ _ reference
    [ "$1 $reference" = "prepared ORIG_HEAD" ] || exit 0
    for commit in $(env | sed -n 's/^GITHEAD_\([0-9a-f]*\)=.*/\1/p'); do
        # A file that is the same on both sides stays as it is.
        base=$(git merge-base HEAD "$commit") || continue
        (check HEAD "$commit") 2>/dev/null || check "$base" "$commit"
    done
    ;;
esac
