"""Draws throughput and latency against the number of connections, as SVG."""

import chart
from launcher import REDIS, RUMORMILL, VALKEY
from samples import Samples
from throughput import CONNECTION_COUNTS, connections_row

PANELS = [
    ("per_s", 0.001, "thousand SET requests per second"),
    ("p50_ms", 1, "median latency, ms"),
    ("p99_ms", 1, "99th percentile latency, ms"),
]


def lines(samples: Samples, figure: str, factor: float) -> chart.Lines:
    return {
        name: {
            n: factor * value for n in CONNECTION_COUNTS if (value := samples.median(connections_row(n), name, figure))
        }
        for name in (RUMORMILL, REDIS, VALKEY)
    }


def render(samples: Samples) -> str:
    panels = {title: lines(samples, figure, factor) for figure, factor, title in PANELS}
    return chart.render(panels, "connections", list(CONNECTION_COUNTS))
