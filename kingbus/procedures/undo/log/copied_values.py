"""Finds added columns that were computed from others, and so perhaps from the mistake's values."""

import re
from collections.abc import Iterator
from typing import Final

from kingbus.procedures.undo.log.timeline import Timeline
from kingbus.statements.alterations import alteration_of
from kingbus.statements.course import Course, lineages

_EXPRESSIONS: Final = re.compile(r"(?is)\b(?:DEFAULT|AS)\b(.*)")
_PLACE: Final = re.compile(r"(?i)\bAFTER\s+[`\w]+")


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


def computed_from(course: Course, present: list[str]) -> Iterator[tuple[str, str]]:
    """Yield a column that may have been read ("" if it is gone), and the text of the refusal.

    The names are today's, in lower case. `present` lacks generated columns.
    """
    columns = lineages(course.steps)
    names = [(name, name) for name in present]
    names += [(each.old, each.new) for each in columns if each.old]
    names += [(spec.name, each.new) for each in columns for _, spec in each.specs]
    for column in columns:
        if column.old or column.new.lower() not in present:
            continue
        step, spec = column.specs[0]
        is_computed = spec.is_generated or (spec.default is None and not spec.is_stamped)
        if is_computed and (found := _EXPRESSIONS.search(_PLACE.sub("", step.statement.text))):
            for then, now in names:
                if now != column.new and re.search(
                    rf"(?i)(?<!\w){re.escape(then)}(?!\w)", found[1]
                ):
                    yield now.lower(), step.doubt(f"column {column.new} was computed from {then}")
