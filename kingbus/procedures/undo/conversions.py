"""Refuses values that depend on a former definition for which there is no evidence."""

import heapq
from collections.abc import Iterable, Iterator, Sequence
from io import BytesIO
from itertools import chain

from kingbus.errors import KingbusError
from kingbus.procedures.mistakes.errors import RefusedError
from kingbus.procedures.mistakes.history import Found, History
from kingbus.procedures.mistakes.log.decoders import Decoders
from kingbus.procedures.mistakes.log.later_log import LaterLog
from kingbus.procedures.mistakes.log.mistakes import Mistake
from kingbus.procedures.mistakes.log.spools import Run, together
from kingbus.procedures.mistakes.shapes import Shape
from kingbus.procedures.undo import rebuilds
from kingbus.procedures.undo.session import Session
from kingbus.procedures.undo.witnesses import Witnesses
from kingbus.rows.column_map import Assumption
from kingbus.rows.errors import InexactError
from kingbus.rows.exact_rows import ExactTable, Rows
from kingbus.statements.course import lineages


class Conversions:
    """Checks the column conversions that one table may have gone through since the mistake."""

    def __init__(
        self, session: Session, shape: Shape, mistake: Mistake, later: LaterLog, decoders: Decoders
    ) -> None:
        self._session = session
        self._shape = shape
        self._table = shape.table
        self._mistake = mistake
        self._timeline = mistake.timeline
        self._later = later
        self._decoders = decoders
        self._course = mistake.course(shape.table)
        self._is_followed = later.is_whole and shape.table not in later.unread

    def check(self, history: History, first: Found) -> Iterator[str]:
        """Test each assumption about a column's former definition, and yield warnings.

        `first` is the mistake's first transaction. Raises RefusedError and InexactError.
        """
        runs = self._mistake.runs(self._table) if self._course.changes_columns else ()
        decoders = dict.fromkeys(map(self._decoder, runs))
        assumptions = {it.refusal: it for each in decoders for it in each.assumptions}.values()
        columns = [Witnesses(it, self._shape) for it in assumptions if not self._was_in_place(it)]
        if not columns:
            return
        for run, rows in self._events(self._mistake.runs(self._table)):
            for each in columns:
                if self._precedes(run, each.assumption):
                    each.need(rows)
        is_heard = self._is_followed and self._hear(columns, self._earlier(history, first))
        for each in columns:
            assumption, confirmed = each.assumption, each.confirmed if is_heard else set()
            # A single row may just have been updated.
            if each.contradicted - each.confirmed or each.shows_padding(self._session.ask):
                reason = f"rows show that column {assumption.then.name} was converted"
                raise RefusedError(f"{self._table} {assumption.step.doubt(reason)}")
            if each.doubted - confirmed:
                hint = (
                    "with the PROCESS privilege, InnoDB may show that the rows were not rewritten"
                )
                can_see = self._session.grants().allow("PROCESS")
                raise RefusedError(assumption.refusal, hint="" if can_see else hint)
            if each.needed - confirmed:
                yield f"{assumption.refusal}; by the values, it is assumed to be the same"

    def _was_in_place(self, assumption: Assumption) -> bool:
        point = assumption.step.point
        question = self._session, self._table, self._timeline, point
        if rebuilds.has_older_id(*question):
            return True
        runs = chain(self._mistake.runs(self._table), self._later.runs(self._table))
        # MariaDB writes a hidden row when it adds, drops or moves a column.
        columns = lineages(step for step in self._course.steps if step.point >= point)
        is_untouched = (
            self._is_followed
            and not self._course.shadows
            and not any(key.may_change_rows for key in self._shape.parents)
            and all(each.old and not each.displaced_by for each in columns)
            and all(run.point <= point for run in runs)
        )
        return rebuilds.has_older_write(*question, is_untouched=is_untouched)

    def _hear(self, columns: Sequence[Witnesses], earlier: Iterable[Run]) -> bool:
        """Show the witnesses the table's events and rows. Returns whether all could be decoded."""
        logs = self._mistake.runs(self._table), self._later.runs(self._table)
        runs = chain(earlier, heapq.merge(*logs, key=lambda run: run.turn))
        try:
            for run, rows in self._events(runs):
                for each in columns:
                    each.take(rows, is_former=self._precedes(run, each.assumption))
        except InexactError:
            return False
        for each in columns:
            each.look_up(self._session.ask)
        return True

    def _earlier(self, history: History, first: Found) -> Iterable[Run]:
        """The table's last events before the mistake, if the later log continues them."""
        use, earlier = self._mistake.uses[self._table], Mistake(BytesIO(), self._timeline)
        if use.turn > 1:
            return ()
        try:
            history.read(history.last_changes(use.names[use.point], first), earlier, lambda _: None)
        except KingbusError:
            return ()
        return earlier.runs(self._table) if self._table in earlier.uses else ()

    def _events(self, runs: Iterable[Run]) -> Iterator[tuple[Run, Rows]]:
        for group in together(runs):
            events = [event for run in group for event in run.events]
            yield from ((group[0], rows) for rows in self._decoder(group[0]).decode_all(events))

    def _precedes(self, run: Run, assumption: Assumption) -> bool:
        """Whether these events were logged before the change that the assumption is about.

        Points cannot tell: the ALTER TABLE of an online schema change takes effect at its swap.
        """
        return any(each.refusal == assumption.refusal for each in self._decoder(run).assumptions)

    def _decoder(self, run: Run) -> ExactTable:
        return self._decoders.of(self._table, run.table_map, run.point)
