"""Tables in Markdown, and the marked places in a page that they go to."""

import re
from collections.abc import Iterable, Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def number(value: float) -> str:
    """The value with two digits below 10, and three or more from there."""
    if value == 0 or value >= 100:
        return f"{value:,.0f}"
    return f"{value:.1f}" if value >= 1 else f"{value:.2f}"


def table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """A table whose first column has text, and whose other columns have numbers."""
    lines = [heads, ["---"] + ["---:"] * (len(heads) - 1), *rows]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


def section(page: str, name: str) -> re.Match[str]:
    """Finds the text between the lines `<!-- name -->` and `<!-- /name -->`."""
    found = re.search(f"(?<=<!-- {name} -->\n).*?(?=<!-- /{name} -->)", page, re.S)
    if not found:
        raise SystemExit(f"the page lacks the lines <!-- {name} --> and <!-- /{name} -->")
    return found


def fill(path: Path, name: str, text: str) -> None:
    """Replaces a section of the page at `path`."""
    page = path.read_text()
    found = section(page, name)
    path.write_text(f"{page[: found.start()]}\n{text}\n\n{page[found.end() :]}")
