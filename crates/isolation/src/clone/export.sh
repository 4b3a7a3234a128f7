#!/bin/sh
# Runs in a sandbox, in the clone of a command that has exited. Writes the branches with new commits
# to standard output as a bundle. Standard input has the commits to leave out.
#
# Uncommitted changes are exported as a *snapshot*: a commit on top of the current branch that only
# refs/evermint/BRANCH points to. The working tree, the index and the branches stay as they are.
set -ef
git() { command git -c core.hooksPath=/dev/null -c core.fsmonitor=false -c core.safecrlf=false "$@"; }
lookup() { git rev-parse --quiet --verify "$1" || true; }
is_new() { [ -n "$(git rev-list --max-count=1 --ignore-missing "$1" --stdin <"$scratch/known")" ]; }

export GIT_AUTHOR_NAME=Evermint GIT_AUTHOR_EMAIL=evermint@localhost
export GIT_COMMITTER_NAME=Evermint GIT_COMMITTER_EMAIL=evermint@localhost
snapshot() { git commit-tree --no-gpg-sign -m "Uncommitted changes of an isolated command" "$@"; }

# Prints the tree of the files in the checkout. Unlike `git add --all`, it skips nested repositories.
working_tree() (
    export GIT_INDEX_FILE="$scratch/index"
    [ ! -e .git/index ] || cp -p .git/index "$GIT_INDEX_FILE"
    git add --update >&2 &&
        git ls-files -z --others --exclude-standard | git update-index --add --replace -z --stdin &&
        git write-tree
)

# Whether $1 is a snapshot on top of the commit $2, or of one of its ancestors.
is_earlier_snapshot() {
    [ -n "$1" ] && [ "$(git log -1 --format=%ce "$1")" = "$GIT_COMMITTER_EMAIL" ] &&
        git merge-base --is-ancestor "$1^" "$2" 2>/dev/null
}

# Exports the branch $1, whose last commit is $2, with the files of the tree $3.
export_branch() {
    previous=$(lookup "refs/evermint/$1")
    if [ -z "$2" ]; then
        [ -n "$(git ls-tree "$3")" ] || return 0
        commit=$(snapshot ${previous:+-p "$previous"} "$3")
    elif [ "$previous" != "$2" ] && is_earlier_snapshot "$previous" "$2"; then
        # The user may have merged that snapshot. Without it as a parent, the next merge would conflict.
        commit=$previous
        if [ "$(lookup "$previous^") $(lookup "$previous^{tree}")" != "$2 $3" ]; then
            commit=$(snapshot -p "$2" -p "$previous" "$3")
        fi
    elif [ "$3" != "$(lookup "$2^{tree}")" ]; then
        commit=$(snapshot -p "$2" "$3")
    else
        commit=$2
    fi

    if is_new "$commit"; then
        echo "create refs/evermint/$1 $commit" >>"$scratch/refs"
    fi
}

scratch=$(mktemp -d /run/export.XXXXXX)
cat >"$scratch/known"
branches=$(git for-each-ref --format='%(refname:lstrip=2)' refs/heads)

current=$(git branch --show-current)
current=${current:-detached-head}
if ! tree=$(working_tree); then
    echo "the uncommitted changes are only in the clone" >&2
    tree=$(git rev-parse --verify 'HEAD^{tree}')
fi
export_branch "$current" "$(lookup HEAD)" "$tree"

for branch in $branches; do
    if [ "$branch" != "$current" ] && is_new "refs/heads/$branch"; then
        export_branch "$branch" "$(lookup "refs/heads/$branch")" "$(lookup "refs/heads/$branch^{tree}")"
    fi
done

[ -e "$scratch/refs" ] || exit 0
git for-each-ref --format='delete %(refname)' refs/evermint | git update-ref --stdin
git update-ref --stdin <"$scratch/refs"
git bundle create --quiet - --ignore-missing --glob='refs/evermint/*' --stdin <"$scratch/known"
