"""Stores the facts of each release as the difference from the release before it.

`interface/COMMIT.txt` begins with the line `after COMMIT`, except for the first release. Each other line is `+FACT` or `-FACT`.
"""

from __future__ import annotations

from pathlib import Path

AFTER = "after "


def predecessor(path: Path) -> str | None:
    first_line = path.read_text().partition("\n")[0]
    return first_line.removeprefix(AFTER) if first_line.startswith(AFTER) else None


def read_release(directory: Path, commit: str) -> set[str]:
    path = directory / f"{commit}.txt"
    previous = predecessor(path)
    lines = path.read_text().splitlines()
    added = {line[1:] for line in lines if line.startswith("+")}
    removed = {line[1:] for line in lines if line.startswith("-")}
    earlier = read_release(directory, previous) if previous else set()
    return (earlier - removed) | added


def read_all(directory: Path) -> dict[str, set[str]]:
    """The facts of each release, by its commit."""
    return {path.stem: read_release(directory, path.stem) for path in sorted(directory.glob("*.txt"))}


def write_newest(directory: Path, commit: str, facts: set[str]) -> None:
    """Records a release that follows all others."""
    others = [path for path in directory.glob("*.txt") if path.stem != commit]
    followed = {predecessor(path) for path in others}
    if commit in followed:
        raise SystemExit(f"a later release is recorded as its difference from {commit}, so that record cannot change")

    previous = next((path.stem for path in others if path.stem not in followed), None)
    earlier = read_release(directory, previous) if previous else set()
    lines = [AFTER + previous] if previous else []
    lines += [("+" if fact in facts else "-") + fact for fact in sorted(facts ^ earlier)]
    (directory / f"{commit}.txt").write_text("".join(f"{line}\n" for line in lines))
