#!/bin/sh
# evermint-missing-filter: stands in for a clean filter of the user's that the sandbox lacks.
# It passes a file only if that is unchanged, or if git only looks at it. git puts in the quoted path.
path=%f
content=$(mktemp) || exit
trap 'rm -f "$content"' EXIT
cat >"$content"

if grep -qzxE 'status|ls-files|diff(-files|-index)?' "/proc/$PPID/cmdline" ||
    [ "$(git hash-object --no-filters "$content")" = "$(git rev-parse --quiet --verify ":0:$path")" ]; then
    cat "$content"
else
    echo "evermint: $path needs a git filter that the clone lacks, and that may encrypt it." \
        "Leave the file out of the commit; it stays in the clone." >&2
    exit 1
fi
