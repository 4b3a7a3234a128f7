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

# Lists the files with a filter that nobody has touched since the clone was made. git would take them
# for changed if the filter of their checkout is missing here, or lacks its key.
untouched_filtered_files() {
    # shellcheck disable=SC2016
    git ls-files -z -- . ':(exclude,attr:!filter)' | xargs -0 -r -n 200 sh -c '
        for file; do shift; set -- "$@" "./$file"; done
        find "$@" -prune -type f ! -cnewer .git/evermint-base -print0' sh 2>/dev/null
}

# Lists the user's filters for which the sandbox has only a stand-in.
missing_filters() {
    for key in $(git config --name-only --get-regexp '^filter\..*\.clean$' | sort -u); do
        key=${key%.clean}
        if git config "$key.clean" | grep -q evermint-missing-filter; then echo "${key#filter.}"; fi
    done
}

# Prints the tree of the files in the checkout. Unlike `git add --all`, it skips nested repositories.
working_tree() (
    export GIT_INDEX_FILE="$scratch/index"
    [ ! -e .git/index ] || cp -p .git/index "$GIT_INDEX_FILE"
    untouched_filtered_files | git update-index --assume-unchanged -z --stdin || exit

    set -- .
    for filter in $(missing_filters); do
        git ls-files --modified --others --exclude-standard -- ":(attr:filter=$filter)" |
            sed "s/\$/ is only in the clone, because it needs your filter $filter/" >&2
        git ls-files -z -- ":(attr:filter=$filter)" | git update-index --assume-unchanged -z --stdin || exit
        set -- "$@" ":(exclude,attr:filter=$filter)"
    done

    git add --update >&2 &&
        git ls-files -z --others --exclude-standard -- "$@" | git update-index --add --replace -z --stdin &&
        git write-tree
)

# Whether $1 is a snapshot on top of the commit $2, or of one of its ancestors.
is_earlier_snapshot() {
    [ -n "$1" ] && [ "$(git log -1 --format=%ce "$1")" = "$GIT_COMMITTER_EMAIL" ] &&
        git merge-base --is-ancestor "$1^" "$2" 2>/dev/null
}

changed_paths() { git diff --name-only --no-renames "$@" -- 2>/dev/null; }

# Whether a change in the snapshot $1 has left the branch with the commit $2 and the tree $3 for
# another branch. A snapshot on top of $1 would undo that change in a merge of both branches.
has_moved() {
    changed_paths "$2" "$3" >"$scratch/uncommitted"
    changed_paths "$1" "$3" | grep -Fxvf "$scratch/uncommitted" >"$scratch/undone"
    changed_paths "$1^" "$1" | grep -Fxf "$scratch/undone" >"$scratch/left" || return 1
    for other in $branches; do
        if is_new "refs/heads/$other" && changed_paths "$2...refs/heads/$other" | grep -qFxf "$scratch/left"; then
            return 0
        fi
    done
    return 1
}

# Exports the commit $2 as the branch $1.
export_commit() {
    if is_new "$2"; then
        echo "create refs/evermint/$1 $2" >>"$scratch/refs"
    fi
}

# Exports the current branch $1, whose last commit is $2, with the files of the tree $3.
export_checkout() {
    previous=$(lookup "refs/evermint/$1")
    if [ -z "$2" ]; then
        [ -n "$(git ls-tree "$3")" ] || return 0
        commit=$(snapshot ${previous:+-p "$previous"} "$3")
    elif [ "$previous" != "$2" ] && is_earlier_snapshot "$previous" "$2" && ! has_moved "$previous" "$2" "$3"; then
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
    export_commit "$1" "$commit"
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
export_checkout "$current" "$(lookup HEAD)" "$tree"

for branch in $branches; do
    if [ "$branch" != "$current" ]; then
        export_commit "$branch" "$(lookup "refs/heads/$branch")"
    fi
done

[ -e "$scratch/refs" ] || exit 0
git for-each-ref --format='delete %(refname)' refs/evermint | git update-ref --stdin
git update-ref --stdin <"$scratch/refs"
git bundle create --quiet - --ignore-missing --glob='refs/evermint/*' --stdin <"$scratch/known"
