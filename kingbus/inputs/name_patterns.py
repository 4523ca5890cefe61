"""Patterns for the name of one database or table, in which `*` matches any characters."""

from dataclasses import dataclass
from typing import Final, Self


@dataclass(frozen=True, slots=True)
class NamePattern:
    """A pattern for a database or table name, stored as the literal texts around its `*` wildcards.

    For example, `order_*` is `("order_", "")`.
    """

    literal_pieces: tuple[str, ...]

    @property
    def literal(self) -> str | None:
        """The only name that the pattern matches, or None if the pattern has a wildcard."""
        return self.literal_pieces[0] if len(self.literal_pieces) == 1 else None

    def lower(self) -> Self:
        return type(self)(tuple(map(str.lower, self.literal_pieces)))

    def matches(self, name: str) -> bool:
        """Return whether the pattern matches the whole name.

        Matching each piece at its leftmost position leaves the most text for the later pieces. So
        no backtracking is needed, and one pass over the name is enough.
        """
        pieces = self.literal_pieces
        if len(pieces) == 1:
            return name == pieces[0]
        start, end = len(pieces[0]), len(name) - len(pieces[-1])
        if start > end or not name.startswith(pieces[0]) or not name.endswith(pieces[-1]):
            return False
        for piece in pieces[1:-1]:
            found = name.find(piece, start, end)
            if found < 0:
                return False
            start = found + len(piece)
        return True

    def matches_all_names_of(self, other: "NamePattern") -> bool:
        """Return whether this pattern matches every name that the other pattern matches."""
        # Replace the other pattern's wildcards by NUL, which only a wildcard of this pattern can
        # match.
        return self.matches("\0".join(other.literal_pieces))

    def may_begin_with(self, start: str) -> bool:
        """Return whether the pattern matches some name that begins with this text."""
        first = self.literal_pieces[0]
        return first.startswith(start) or (self.literal is None and start.startswith(first))


ANY_NAME_PATTERN: Final = NamePattern(("", ""))
