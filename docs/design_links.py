"""Preprocessor for mdBook: links to the design notes lead to the repository, because only their index is on the website."""

import json
import os
import pathlib
import posixpath
import re
import sys
from typing import Any

REPOSITORY = os.environ.get("SOURCE_URL") or pathlib.Path("..").resolve().as_uri() + "/"
LINK = re.compile(r"(?<=\]\()[^)#\s:]+\.md")


def with_repository_links(content: str, page: str) -> str:
    def replace(link: re.Match[str]) -> str:
        target = posixpath.normpath(posixpath.join("docs", posixpath.dirname(page), link[0]))
        is_note = target.startswith("docs/internals/") and not target.endswith("/README.md")
        return REPOSITORY + target if is_note else link[0]

    return LINK.sub(replace, content)


def change(items: list[Any]) -> None:
    for item in items:
        chapter = isinstance(item, dict) and item.get("Chapter")
        if chapter and chapter["path"]:
            chapter["content"] = with_repository_links(chapter["content"], chapter["path"])
            change(chapter["sub_items"])


if sys.argv[1:2] != ["supports"]:
    _, book = json.load(sys.stdin)
    change(book["items"])
    json.dump(book, sys.stdout)
