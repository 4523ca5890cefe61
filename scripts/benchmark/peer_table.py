"""Collects the values of kingbus and its peers, and prints them side by side."""

from collections.abc import Sequence

from scripts.benchmark.figures import spread
from scripts.benchmark.runs import say
from scripts.benchmark.tables import aligned

KINGBUS = "kingbus"


class PeerTable:
    """Has one value for each row, side and round. A side may lack a row."""

    def __init__(self, sides: Sequence[str], *, ratio_to: Sequence[str]) -> None:
        """Give each of `sides` a column, and add one for kingbus divided by each of `ratio_to`."""
        self._sides = sides
        self._ratio_to = ratio_to
        self._values: dict[str, dict[str, list[float]]] = {}

    def add(self, side: str, row: str, value: float) -> None:
        """Record the side's value of the next round, and print it as progress."""
        say(f"peers: {side}: {row}: {_number(value)}")
        self._values.setdefault(row, {}).setdefault(side, []).append(value)

    def text(self) -> str:
        """Return the table, with the rows in the order of their first values."""
        lines = [["", *self._sides, *(f"{KINGBUS} / {peer}" for peer in self._ratio_to)]]
        for row, values in self._values.items():
            columns = [values.get(side, []) for side in self._sides]
            columns += [_ratios(values, peer) for peer in self._ratio_to]
            lines.append([row, *map(_cell, columns)])
        return "\n".join(aligned(lines))


def _ratios(values: dict[str, list[float]], peer: str) -> list[float]:
    """Divide within each round, so that a slow minute of the machine affects both sides."""
    pairs = zip(values.get(KINGBUS, []), values.get(peer, []), strict=False)
    return [own / other for own, other in pairs if other]


def _cell(values: Sequence[float]) -> str:
    if not values:
        return ""
    figure = spread(values)
    if figure.low == figure.high:
        return _number(figure.median)
    return f"{_number(figure.median)} ({_number(figure.low)} to {_number(figure.high)})"


def _number(value: float) -> str:
    if isinstance(value, int) or value >= 100:
        return f"{value:,.0f}"
    return f"{value:.1f}" if value >= 10 else f"{value:.2f}"
