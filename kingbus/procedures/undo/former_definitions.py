"""Refuses values that depend on a column's former definition, if the log does not show it."""

from itertools import chain

from kingbus.procedures.mistakes.columns.ambiguous_values import depends_on
from kingbus.procedures.mistakes.errors import RefusedError
from kingbus.procedures.mistakes.log.changes import steps_of
from kingbus.procedures.mistakes.log.decoders import Decoders
from kingbus.procedures.mistakes.log.later_log import LaterLog
from kingbus.procedures.mistakes.log.mistakes import Mistake
from kingbus.procedures.mistakes.log.spools import together
from kingbus.procedures.mistakes.shapes import Shape
from kingbus.procedures.undo import rebuilds
from kingbus.procedures.undo.session import Session
from kingbus.statements.course import lineages


def check_former_definitions(
    session: Session, shape: Shape, mistake: Mistake, later: LaterLog, decoders: Decoders
) -> None:
    """Raise RefusedError if the undo would write an ambiguous value, or find a row by one."""
    table, in_place = shape.table, dict[int, bool]()
    for runs in together(mistake.runs(table)) if mistake.course(table).changes_columns else ():
        decoder = decoders.of(table, runs[0].table_map, runs[0].point)
        for unknown in decoder.unknown_definitions:
            if (point := unknown.step.point) not in in_place:
                in_place[point] = _was_in_place(session, shape, mistake, later, point)
        if not (
            doubts := [it for it in decoder.unknown_definitions if not in_place[it.step.point]]
        ):
            continue
        events = decoder.decode_all([event for run in runs for event in run.events])
        for before, after in chain.from_iterable(map(steps_of, events)):
            for unknown in doubts:
                former, left = (image[unknown.place] if image else "" for image in (before, after))
                finds_row = not shape.key or unknown.then.name.lower() in shape.key
                needed = (former, left) if finds_row else (former,) if former != left else ()
                if any(depends_on(unknown, value) for value in needed):
                    hint = "binlog_row_metadata=FULL prevents this for future changes"
                    if not session.grants().allow("PROCESS"):
                        hint += (
                            "; with the PROCESS privilege, InnoDB may show that no value changed"
                        )
                    raise RefusedError(unknown.refusal, hint=hint)


def _was_in_place(
    session: Session, shape: Shape, mistake: Mistake, later: LaterLog, point: int
) -> bool:
    """Tell whether the server proves that no statement has rewritten the table since `point`."""
    table, course = shape.table, mistake.course(shape.table)
    if rebuilds.has_older_id(session, table, mistake.timeline, point):
        return True
    # MariaDB writes a hidden row when it adds, drops or moves a column.
    columns = lineages(step for step in course.steps if step.point >= point)
    is_untouched = (
        later.is_whole
        and table not in later.unread
        and not course.shadows
        and not any(key.may_change_rows for key in shape.parents)
        and all(each.old and not each.displaced_by for each in columns)
        and all(run.point <= point for run in chain(mistake.runs(table), later.runs(table)))
    )
    return rebuilds.has_older_write(
        session, table, mistake.timeline, point, is_untouched=is_untouched
    )
