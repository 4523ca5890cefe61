"""Describes what `setup update` was asked for, and `setup apply` has not carried out yet.

`apply` adds and removes only what is listed here. So a machine that was withdrawn by another command stays away,
whatever else a folder says.
"""

import time
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, Self


@dataclass(frozen=True, slots=True, kw_only=True)
class Changes:
    """Servers are given by their addresses, and nodes by their names."""

    new_servers: tuple[str, ...] = ()
    """To adopt, or to seed if they are empty."""
    data_dirs: Mapping[str, str] = field(default_factory=dict)
    """Those of the empty servers, which cannot be asked after an interrupted copy."""
    retired_servers: tuple[str, ...] = ()
    new_nodes: tuple[str, ...] = ()
    lost_members: Mapping[str, str] = field(default_factory=dict)
    """The id of the member that a new node of the same name replaces."""
    retired_members: Mapping[str, str] = field(default_factory=dict)
    """With their ids, because a name can be used again."""

    def __bool__(self) -> bool:
        return any(asdict(self).values())

    @classmethod
    def from_json(cls, data: Any) -> Self:
        """Read what `asdict` has returned. Raises TypeError or ValueError."""
        known = asdict(cls())
        for key, value in dict(data).items():
            if isinstance(known.get(key), tuple) and isinstance(value, list):
                known[key] = tuple(map(str, value))
            elif isinstance(known.get(key), dict) and isinstance(value, dict):
                known[key] = {name: str(each) for name, each in value.items()}
            else:
                raise TypeError(key)
        return cls(**known)


def next_revision(*earlier: int) -> int:
    """Return a number above `earlier`. It is the time in ms if possible, so two copies of a folder choose apart."""
    return max((time.time_ns() // 1_000_000, *(each + 1 for each in earlier)))
