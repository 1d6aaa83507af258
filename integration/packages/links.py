"""Fails if a relative link in a Markdown file names a missing file or heading: links.py FILE..."""

import re
import sys
from collections import Counter
from collections.abc import Iterator
from functools import cache
from pathlib import Path


def prose(page: Path) -> str:
    return re.sub(r"(?ms)^ *```.*?^ *```", "", page.read_text(encoding="utf-8"))


@cache
def anchors(page: Path) -> set[str]:
    """Returns the ids that GitHub gives to the page's headings."""
    headings = re.findall(r"(?m)^#+ (.*)", prose(page))
    names = Counter(re.sub(r"[^\w -]", "", text.lower()).replace(" ", "-") for text in headings)
    return {*names, *(f"{name}-{n}" for name, count in names.items() for n in range(1, count))}


def dead_links(page: Path) -> Iterator[str]:
    for link in re.findall(r"\]\(([^):]+)\)", re.sub(r"`[^`]*`", "code", prose(page))):
        path, _, anchor = link.partition("#")
        target = page.parent / path if path else page
        has_anchor = anchor and target.suffix == ".md"
        # The packages ship linked files, but no linked directories.
        if not target.is_file() or (has_anchor and anchor not in anchors(target)):
            yield f"{page}: dead link: {link}"


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    sys.exit("\n".join(dead for name in sys.argv[1:] for dead in dead_links(Path(name))) or 0)
