"""Parses a place in a server's binary log, which is written FILE:POSITION."""

import re
from typing import Final, NamedTuple, Self

_PLACE_PATTERN: Final = re.compile(r"([^\0/\\:]{1,500}\.[0-9]{6,20}):([0-9]{1,18})")
_FIRST_POSITION: Final = 4


class Place(NamedTuple):
    file: str
    position: int

    def __str__(self) -> str:
        return f"{self.file}:{self.position}"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse FILE:POSITION. Raises ValueError."""
        found = _PLACE_PATTERN.fullmatch(text.strip())
        if found is None or int(found[2]) < _FIRST_POSITION:
            raise ValueError(
                f"{text[:80]!r} is no place in a binary log; write FILE:POSITION, with a position from 4 on, as in "
                "binlog.000012:157"
            )
        return cls(found[1], int(found[2]))


def looks_like_place(text: str) -> bool:
    """Return whether the text is meant as a place, and not as a GTID set, whose only dots are those of 0-1-4..9."""
    return "." in text.replace("..", "")
