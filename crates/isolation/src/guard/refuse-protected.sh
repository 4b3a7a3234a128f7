#!/bin/sh
# Added by `evermint agent run --isolate`, only inside the sandbox.
# Refuses a rebase or a merge before it starts if it would change a file that is read-only there,
# and a commit that would record an outdated version of such a file.

# Prints the protected files that `git diff` shows for the given commits.
changed_files() {
    {
        # Other worktrees share this hook, and have no read-only files.
        read -r checkout && [ "$checkout" = "$(git rev-parse --show-toplevel)" ] || return 0
        set -- "$@" --
        while IFS= read -r path; do set -- "$@" ":(top,literal)$path"; done
    } <"${0%/*}/evermint-protected"

    [ "$#" = 3 ] || git -c core.quotePath=false diff --name-only --no-renames "$@" 2>/dev/null
}

check() {
    changed=$(changed_files "$@")
    [ -n "$changed" ] || return 0
    printf '%s\n' "evermint: nothing was changed, because these files are read-only in the sandbox:" "$changed" \
        "Run this command outside the sandbox, or start the sandbox with --clone, or with --write for these files." >&2
    exit 1
}

# Whether the commit $1 has the file $2 as an earlier HEAD had it, or with a placeholder in place of a secret.
# Any other version is the user's own edit.
is_outdated() {
    blob=$(git rev-parse --quiet --verify "$1:$2") || blob=missing
    git cat-file blob "$blob" 2>/dev/null | grep -qi 'openshell.resolve.env' && git cat-file -e "HEAD:$2" 2>/dev/null && return 0
    git rev-list --walk-reflogs HEAD | while read -r commit; do printf '%s:%s\n' "$commit" "$2"; done |
        git cat-file --batch-check='%(objectname)' | grep -q "$blob\$"
}

check_commit() {
    outdated=$(changed_files HEAD "$1" | while IFS= read -r path; do
        if is_outdated "$1" "$path"; then printf " ':/%s'" "$path"; fi
    done)
    [ -n "$outdated" ] || return 0
    printf '%s\n' "evermint: nothing was committed, because git cannot update read-only files in the sandbox, and the commit" \
        "would undo the branch's version of them. Stage your changes, run this, and then commit without --all:" \
        "git restore --staged --$outdated" >&2
    exit 1
}

case $0 in
*/pre-rebase)
    # A rebase onto another history begins with a checkout of its upstream.
    [ "$1" = --root ] || git merge-base --is-ancestor "$1" "${2:-HEAD}" || check HEAD "$1"
    ;;
*/reference-transaction)
    read -r _ new reference
    # Unlike pre-commit, this hook is rarely taken, and --no-verify does not skip it.
    case "$1 $reference" in
    "prepared HEAD" | "prepared refs/heads/"*) if grep -qzx commit "/proc/$PPID/cmdline"; then check_commit "$new"; fi ;;
    esac

    # git has no hook before a fast-forward. But a merge first records ORIG_HEAD, with a variable for each merged commit.
    [ "$1 $reference" = "prepared ORIG_HEAD" ] || exit 0
    for commit in $(env | sed -n 's/^GITHEAD_\([0-9a-f]*\)=.*/\1/p'); do
        # A file that is the same on both sides stays as it is.
        base=$(git merge-base HEAD "$commit") || continue
        (check HEAD "$commit") 2>/dev/null || check "$base" "$commit"
    done
    ;;
esac
