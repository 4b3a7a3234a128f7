"""The code blocks of the guides."""

import re
import textwrap
from pathlib import Path

ROOT = Path(__file__).absolute().parents[3]


def blocks(page, section, language="sh"):
    text = (ROOT / "docs/guides" / page).read_text().split(f"\n## {section}\n")[1].split("\n## ")[0]
    found = re.findall(rf"^ *```{language}\n(.*?)^ *```$", text, re.DOTALL | re.MULTILINE)
    return [textwrap.dedent(block) for block in found]
