"""Plots as SVG files. They have a white ground, so that they are legible on a dark page, too."""

import math
from collections.abc import Mapping, Sequence
from html import escape

from page import number

WIDTH = 720
OURS, OTHER, INK, GRID, FAULT = "#1f6feb", "#8a94a3", "#1c2430", "#dfe4ea", "#fbeed3"
LINE_COLORS = [OURS, "#d1242f", "#2a8a4a", "#8250df"]


def svg(title: str, height: float, parts: Sequence[str]) -> str:
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" viewBox="0 0 {WIDTH} {height}" role="img" '
        f'font-family="sans-serif" font-size="13" fill="{INK}"><title>{escape(title)}</title>'
    )
    heading = f'<text x="12" y="24" font-size="15" font-weight="bold">{escape(title)}</text>'
    return "\n".join([head, '<rect width="100%" height="100%" fill="#fff"/>', heading, *parts, "</svg>\n"])


def text(x: float, y: float, words: str, anchor: str = "start", more: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}"{more}>{escape(words)}</text>'


def bars(title: str, groups: Mapping[str, Mapping[str, float]]) -> str:
    """Groups of horizontal bars on one scale. Bars whose names begin with "spillgate" stand out."""
    left, right, row = 210, 70, 22
    most = max(value for group in groups.values() for value in group.values()) or 1
    parts, y = [], 30
    for heading, group in groups.items():
        y += row + 6
        parts.append(text(12, y, heading, more=' font-weight="bold"'))
        for name, value in group.items():
            y += row
            length = max(1, (WIDTH - left - right) * value / most)
            color = OURS if name.startswith("spillgate") else OTHER
            parts += [
                text(left - 8, y, name, "end"),
                f'<rect x="{left}" y="{y - 13}" width="{length:.0f}" height="16" fill="{color}"/>',
                text(left + length + 6, y, number(value)),
            ]
    return svg(title, y + 16, parts)


def lines(title: str, series: Mapping[str, Sequence[float]], shade: tuple[float, float, str]) -> str:
    """One value for each second. `shade` marks a span of seconds and names it."""
    left, right, top, base = 60, WIDTH - 180, 44, 270
    seconds = max(map(len, series.values()))
    most = max(map(max, series.values()))
    step = next(m * 10**e for e in range(12) for m in (1, 2, 5) if m * 10**e * 6 >= most)
    steps = math.ceil(most / step)

    def x(second: float) -> float:
        return left + (right - left) * second / seconds

    def y(value: float) -> float:
        return float(base - (base - top) * value / (steps * step))

    begin, end = x(shade[0]), x(shade[1])
    parts = [f'<rect x="{begin:.0f}" y="{top}" width="{end - begin:.0f}" height="{base - top}" fill="{FAULT}"/>']
    parts.append(text((begin + end) / 2, base - 10, shade[2], "middle"))
    for tick in range(0, steps * step + 1, step):
        parts.append(f'<path d="M{left} {y(tick):.0f}H{right}" stroke="{GRID}"/>')
        parts.append(text(left - 8, y(tick) + 4, f"{tick:,}", "end"))
    parts += [text(x(second), base + 24, f"{second} s", "middle") for second in range(0, seconds + 1, 4)]
    # the first line is drawn last, above the others
    for place, (name, values) in reversed(list(enumerate(series.items()))):
        stroke = f'fill="none" stroke="{LINE_COLORS[place]}" stroke-width="2.5"'
        points = " ".join(f"{x(second + 0.5):.0f},{y(value):.0f}" for second, value in enumerate(values))
        key = top + 10 + 24 * place
        parts += [f'<polyline points="{points}" {stroke}/>', f'<path d="M{right + 14} {key}h20" {stroke}/>']
        parts.append(text(right + 40, key + 4, name))
    return svg(title, base + 38, parts)
