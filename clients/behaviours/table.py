"""Reads the expected results from the two tables in docs/reference/behaviour.md."""

import re

from application import ROOT


def rows(section):
    """The rows of a section's table. A row with an empty first cell continues the row above."""
    lines = [line for line in section.splitlines() if line.startswith("|")][2:]
    first = ""
    for line in lines:
        cells = [cell.strip().replace("\\|", "|") for cell in re.split(r"(?<!\\)\|", line)[1:-1]]
        first = cells[0] or first
        yield [first, *cells[1:]]


def select(text, integrations):
    """The names of the integrations that a cell means, such as `all except stores` or `Node, Go`."""
    included, _, excluded = text.partition(" except ")
    names = set()
    for word in included.split(", "):
        found = {one.name for one in integrations if word.strip("`") in ("all", one.name, one.group)}
        assert found, f"the table names {word!r}, which is no integration"
        names |= found
    return names - (select(excluded, integrations) if excluded else set())


def expected_results(integrations):
    """For each situation, the result by the name of the integration."""
    page = (ROOT / "docs/reference/behaviour.md").read_text()
    sections = {section.partition("\n")[0]: section for section in page.split("\n## ")}
    expected = {}
    for situation, result, names in rows(sections["What happens to a request"]):
        expected[situation] = dict.fromkeys(select(names, integrations), result)
    for situation, names, result, reason in rows(sections["Differences"]):
        assert reason, f"a difference has no reason: {situation}"
        for name in select(names, integrations):
            assert expected[situation][name] != result, f"{name} does not differ: {situation}"
            expected[situation][name] = result
    return expected
