"""Collects the values of kingbus and its peers, and prints them side by side."""

from collections.abc import Sequence

from scripts.benchmark.figures import spread
from scripts.benchmark.runs import say
from scripts.benchmark.tables import aligned

KINGBUS = "kingbus"


class PeerTable:
    """Has one value for each row, side and round. A side may lack a row or a round."""

    def __init__(self, sides: Sequence[str], *, ratio_to: Sequence[str]) -> None:
        """Give each of `sides` a column, and add one for kingbus divided by each of `ratio_to`."""
        self._sides = sides
        self._ratio_to = ratio_to
        self._values: dict[str, dict[str, dict[int, float]]] = {}

    def add(self, side: str, row: str, value: float, *, turn: int | None = None) -> None:
        """Record the side's value of round `turn` or the next one, and print it as progress."""
        say(f"peers: {side}: {row}: {_number(value)}")
        values = self._values.setdefault(row, {}).setdefault(side, {})
        values[len(values) if turn is None else turn] = value

    def median(self, side: str, row: str) -> float | None:
        values = self._values.get(row, {}).get(side)
        return spread(list(values.values())).median if values else None

    def text(self) -> str:
        """Return the table, with the rows in the order of their first values."""
        lines = [["", *self._sides, *(f"{KINGBUS} / {peer}" for peer in self._ratio_to)]]
        for row, values in self._values.items():
            columns = [list(values.get(side, {}).values()) for side in self._sides]
            columns += [_ratios(values, peer) for peer in self._ratio_to]
            lines.append([row, *map(_cell, columns)])
        return "\n".join(aligned(lines))


def _ratios(values: dict[str, dict[int, float]], peer: str) -> list[float]:
    """Divide within each round, so that a slow minute of the machine affects both sides."""
    own, other = values.get(KINGBUS, {}), values.get(peer, {})
    return [own[turn] / other[turn] for turn in own if other.get(turn)]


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
