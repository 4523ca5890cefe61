"""Tells a rollback of the files from older files that have become the majority, as when members are removed. No I/O.

A *witness* is a member whose files have made the noted statement. If a witness offers an earlier value, its files have
gone back. Any other member may just never have got the change.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Final, Self

from kingbus.daemon.configured.statements import Note

_VALUES_MAX: Final = 32


def name_history(subject: str) -> str:
    """Return the subject of the note that holds a history. No topic owns it, so it outlasts the subject's own note."""
    return f"history:{subject}"


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    values: tuple[str, ...] = ()
    """The digests that the files have had, each as `KEY=DIGEST`, the oldest first."""
    witnesses: frozenset[int] = frozenset()

    @classmethod
    def from_note(cls, note: Note) -> Self:
        values, witnesses = (note.said.get(key, "").split() for key in ("values", "witnesses"))
        return cls(values=tuple(values), witnesses=frozenset(map(int, witnesses)))

    def to_note(self) -> Note:
        return Note(said={"values": " ".join(self.values), "witnesses": " ".join(map(str, sorted(self.witnesses)))})

    def list_outdated(self, digests: Mapping[str, str], supporters: Collection[int]) -> frozenset[str]:
        """List the keys that have had these values before, unless a witness is among the supporters."""
        if not self.witnesses.isdisjoint(supporters):
            return frozenset()
        return frozenset(key for key, each in digests.items() if f"{key}={each}" in self.values)

    def extend(self, said: Iterable[Mapping[str, str]], keys: Collection[str], supporters: Collection[int]) -> Self:
        """Add the `keys` of these statements. `supporters` have made the last one."""
        new = [f"{key}={each[key]}" for each in said for key in keys if key in each]
        values = dict.fromkeys([*(each for each in self.values if each not in new), *new])
        return type(self)(values=tuple(values)[-_VALUES_MAX:], witnesses=frozenset(supporters))
