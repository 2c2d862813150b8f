"""Orders the rounds of a measurement, and collects their figures."""

import statistics
from collections.abc import Iterator

from launcher import Product


def alternate(products: list[Product], rounds: int) -> Iterator[Product]:
    """Yields each product once per round. Every round starts with a different one, so that drift affects all."""
    for turn in range(rounds):
        first = turn % len(products)
        yield from products[first:] + products[:first]


class Samples:
    def __init__(self) -> None:
        self.values: dict[tuple[str, str, str], list[float]] = {}

    def record(self, row: str, product: str, **figures: float) -> None:
        print(row, product, *(f"{name}={round(value, 3)}" for name, value in figures.items()), flush=True)
        for name, value in figures.items():
            self.values.setdefault((row, product, name), []).append(value)

    def median(self, row: str, product: str, figure: str) -> float | None:
        values = self.values.get((row, product, figure))
        return statistics.median(values) if values else None
