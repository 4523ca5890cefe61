"""Finds the migration that adds a column, fills it from an old one, and drops that.

Rows that the mistake had deleted were not filled, and the log does not show the formula.
"""

import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Final

from kingbus.procedures.mistakes.log.changes import Image
from kingbus.procedures.mistakes.log.timeline import Timeline
from kingbus.statements.alterations import alteration_of
from kingbus.statements.course import Course

_BLANK: Final = re.compile(r"NULL|X?''|[0.]*")


@dataclass(frozen=True, slots=True, kw_only=True)
class Backfills:
    """Recognizes updates that fill a new column.

    The fields are places in the images, without generated columns and clocks.
    """

    added: Collection[int]
    recent: Collection[int]
    """Added before the mistake, so the application may be using them already."""
    others: Collection[int]

    def filled(self, before: list[Image], after: list[Image]) -> Iterator[int]:
        """The columns that an event fills: in several rows, or with no other purpose."""
        for at in (*self.added, *self.recent):
            rows = [
                (old, new)
                for old, new in zip(before, after, strict=False)
                if new[at] not in {"", old[at]} and (at in self.added or _BLANK.fullmatch(old[at]))
            ]
            if len(rows) > 1 or (rows and self._keeps_others(*rows[0])):
                yield at

    def _keeps_others(self, old: Image, new: Image) -> bool:
        """Whether the other columns are unchanged, except that a version or flag may rise by
        one.
        """
        return all(
            new[at] in {"", old[at]} or (old[at].isdigit() and new[at] == str(int(old[at]) + 1))
            for at in self.others
        )


def last_added(course: Course, timeline: Timeline, point: int) -> set[str]:
    """Today's names of the columns that the table got last before the course began at `point`.

    The mistake may have come between their ADD COLUMN and their backfill.
    """
    for ddl in reversed(timeline.ddl[:point]):
        if ddl.statement.object == "TABLE" and any(map(ddl.statement.may_name, course.names[:1])):
            if ddl.statement.verb != "ALTER":
                break
            if added := [each.new for each in alteration_of(ddl.statement).columns if not each.old]:
                return {name.lower() for name in map(course.column, added) if name}
    return set()
