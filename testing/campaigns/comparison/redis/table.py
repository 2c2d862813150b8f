"""Formats the medians as a Markdown table, and compares them with their targets."""

from dataclasses import dataclass

from launcher import REDIS, RUMORMILL, VALKEY
from samples import Samples

FORMATS = {
    "per_s": "{:,.0f}/s",
    "p99_ms": "{:.1f} ms",
    "cpu_us": "{:.1f} µs",
    "mb": "{:.0f} MB",
    "seconds": "{:.1f} s",
    "cpu_s": "{:.1f} s of CPU",
    "stall_ms": "{:.1f} ms",
    "slower_site_ms": "{:.0f} ms",
    "copies": "{:.2f}",
}
SPEED = ("per_s", "p99_ms", "cpu_us")


@dataclass(frozen=True)
class Line:
    """The target applies to the first figure. With a `baseline`, it is a ratio to that product."""

    row: str
    title: str
    figures: tuple[str, ...]
    target: float | None = None
    baseline: str | None = None


LINES = [
    Line("writes", "`SET`, 32 connections", SPEED, 1.0, REDIS),
    Line("replicated", "the same with three copies", SPEED, 1.0, REDIS),
    Line("durable", "the same on one durable node", SPEED, 1.2, REDIS),
    Line("set", "`SET`, `-P 16`", SPEED, 1.0, VALKEY),
    Line("get", "`GET`, `-P 16`", SPEED, 1.0, VALKEY),
    Line("incr", "`INCR`, `-P 16`", SPEED, 1.0, VALKEY),
    Line("load", "loading the keys with `redis-cli --pipe`", ("seconds",)),
    Line("memory-empty", "memory, empty", ("mb",)),
    Line("memory-loaded", "memory, loaded", ("mb",)),
    Line("memory-scanned", "memory, scraped and scanned", ("mb",), 1.25, VALKEY),
    Line("copy", "a new node copies the keys", ("seconds", "cpu_s"), 1.0, VALKEY),
    Line("stall-idle", "longest stall: idle", ("stall_ms",)),
    Line("stall-scrape", "during `/metrics` or `INFO`", ("stall_ms",), 10),
    Line("stall-scan", "during a full `SCAN`", ("stall_ms",), 10),
    Line("stall-keys", "during `KEYS *`", ("stall_ms",), 10),
    Line("stall-list", "during the first HTTP list", ("stall_ms",), 10),
    Line("stall-flush", "during `FLUSHDB`", ("stall_ms",), 10),
    Line("sites", "two sites: a write reaches its own site (the slower site)", ("slower_site_ms",), 10),
    Line("sites", "copies of a value that cross between the sites", ("copies",), 1.5),
]


def cell(line: Line, product: str, samples: Samples) -> str:
    parts = []
    for figure in line.figures:
        if (value := samples.median(line.row, product, figure)) is not None:
            parts.append(FORMATS[figure].format(round(value, -2) if figure == "per_s" else value))
    return "; ".join(parts)


def verdict(line: Line, value: float, samples: Samples) -> list[str]:
    """Returns the cells for the target and the result."""
    if line.target is None:
        return ["", ""]
    figure = line.figures[0]
    is_minimum = figure == "per_s"
    target, ratio = FORMATS[figure].format(line.target), ""
    if line.baseline:
        if not (baseline := samples.median(line.row, line.baseline, figure)):
            return ["", ""]
        value /= baseline
        target, ratio = f"{line.target} × {line.baseline}", f"{value:.2f} ×, "
    is_met = value >= line.target if is_minimum else value <= line.target
    return [f"{'≥' if is_minimum else '≤'} {target}", ratio + ("met" if is_met else "**missed**")]


def render(samples: Samples) -> str:
    products = [RUMORMILL, REDIS, VALKEY]
    rows = [["", *products, "target", "result"]]
    for line in LINES:
        if (value := samples.median(line.row, RUMORMILL, line.figures[0])) is not None:
            rows.append([line.title, *(cell(line, name, samples) for name in products), *verdict(line, value, samples)])
    header, *body = ("|" + "".join(f" {text} |" if text else " |" for text in row) for row in rows)
    return "\n".join([header, "|---" * len(rows[0]) + "|", *body])
