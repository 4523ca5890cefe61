"""Patterns for the name of one database or table, in which `*` matches any characters."""

from dataclasses import dataclass
from typing import Final, Self


@dataclass(frozen=True, slots=True)
class WildcardNamePattern:
    """A pattern for a database or table name, stored as the literal texts around its `*` wildcards.

    For example, `order_*` is `("order_", "")`.
    """

    literal_pieces: tuple[str, ...]

    @property
    def exact_name(self) -> str | None:
        """The only name that the pattern matches, or None if the pattern has a wildcard."""
        return self.literal_pieces[0] if len(self.literal_pieces) == 1 else None

    def lower(self) -> Self:
        return type(self)(tuple(map(str.lower, self.literal_pieces)))

    def matches(self, name: str) -> bool:
        """Return whether this wildcard pattern matches the whole of `name`.

        Each literal text between the `*` wildcards is matched at its leftmost position, which leaves the most room for
        the following texts. So no backtracking is needed.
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

    def matches_all_names_of(self, other: WildcardNamePattern) -> bool:
        """Return whether this pattern matches every name that the other pattern matches."""
        return self.matches(other.as_name())

    def as_name(self) -> str:
        """Return a name that another pattern matches only if it matches all names of this one.

        It has a NUL character for each `*`. No literal text contains NUL, so only a `*` can match there.
        """
        return "\0".join(self.literal_pieces)

    def overlaps(self, other: WildcardNamePattern) -> bool:
        """Return whether some name matches both patterns."""
        if self.exact_name is not None or other.exact_name is not None:
            return self.matches_all_names_of(other) or other.matches_all_names_of(self)
        end, other_end = self.literal_pieces[-1], other.literal_pieces[-1]
        ends_agree = end.endswith(other_end) or other_end.endswith(end)
        return ends_agree and self.may_match_name_with_prefix(other.literal_pieces[0])

    def may_match_name_with_prefix(self, start: str) -> bool:
        """Return whether the pattern matches some name that begins with this text."""
        first = self.literal_pieces[0]
        return first.startswith(start) or (self.exact_name is None and start.startswith(first))


ANY_NAME_PATTERN: Final = WildcardNamePattern(("", ""))
