"""Draws line charts side by side as SVG, with a logarithmic x axis and one legend."""

import math

# The y value for each x value, by the name of the line.
Lines = dict[str, dict[int, float]]

# Dashes distinguish the lines without colour.
STYLES = [("#0072b2", "none"), ("#d55e00", "7 3"), ("#009e73", "2 3"), ("#555555", "9 3 2 3")]
PANEL_WIDTH, HEIGHT = 300, 300
LEFT, RIGHT, TOP, BOTTOM = 45, 280, 35, 225
LEGEND_ENTRY_WIDTH = 115


def text(x: float, y: float, content: str, anchor: str = "middle") -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}">{content}</text>'


def polyline(points: list[tuple[float, float]], colour: str, dashes: str = "none", width: int = 2) -> str:
    path = " ".join(f"{x:.1f},{y:.1f}" for x, y in points)
    return (
        f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="{width}" stroke-dasharray="{dashes}"/>'
    )


def ticks(highest: float) -> list[float]:
    """Returns up to six round values from zero to at least `highest`."""
    magnitude = 10 ** math.floor(math.log10(highest / 5))
    step = next(factor * magnitude for factor in (1, 2, 5, 10) if 5 * factor * magnitude >= highest)
    return [index * step for index in range(math.ceil(highest / step) + 1)]


def panel(title: str, lines: Lines, x_title: str, x_marks: list[int]) -> list[str]:
    marks = ticks(max((value for points in lines.values() for value in points.values()), default=1))

    def x(value: int) -> float:
        return LEFT + (RIGHT - LEFT) * math.log(value / x_marks[0]) / (math.log(x_marks[-1] / x_marks[0]) or 1)

    def y(value: float) -> float:
        return BOTTOM - (BOTTOM - TOP) * value / marks[-1]

    parts = [text((LEFT + RIGHT) / 2, TOP - 15, title), text((LEFT + RIGHT) / 2, BOTTOM + 36, x_title)]
    parts += [text(x(mark), BOTTOM + 18, str(mark)) for mark in x_marks]
    for mark in marks:
        parts.append(polyline([(LEFT, y(mark)), (RIGHT, y(mark))], "#ddd", width=1))
        parts.append(text(LEFT - 8, y(mark) + 4, f"{mark:g}", "end"))
    for line, (colour, dashes) in zip(lines.values(), STYLES, strict=False):
        points = [(x(at), y(value)) for at, value in line.items()]
        parts.append(polyline(points, colour, dashes))
        parts += [f'<circle cx="{cx:.1f}" cy="{cy:.1f}" r="3" fill="{colour}"/>' for cx, cy in points]
    return parts


def render(panels: dict[str, Lines], x_title: str, x_marks: list[int]) -> str:
    """Draws a panel for each title. All panels have the same lines in the same order, and `x_marks` ascends."""
    size = f'width="{PANEL_WIDTH * len(panels)}" height="{HEIGHT}"'
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12">']
    parts.append(f'<rect {size} fill="white"/>')
    for index, (title, lines) in enumerate(panels.items()):
        parts += [f'<g transform="translate({index * PANEL_WIDTH})">', *panel(title, lines, x_title, x_marks), "</g>"]
    for index, (name, style) in enumerate(zip(next(iter(panels.values())), STYLES, strict=False)):
        x, y = PANEL_WIDTH + LEGEND_ENTRY_WIDTH * index, HEIGHT - 16
        parts += [polyline([(x, y), (x + 28, y)], *style), text(x + 34, y + 4, name, "start")]
    return "\n".join([*parts, "</svg>", ""])
