"""Shows by today's rows that a redefined text column was not a number or a time before.

That tells it from a dropped neighbour. Words that no logged change has written since are older
than the ALTER TABLE, and no number is converted into them.
"""
# ruff: noqa: S608 - the names are quoted

from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import chain, zip_longest
from typing import Final

from kingbus.procedures.mistakes.log.decoders import Decoders
from kingbus.procedures.mistakes.log.later_log import LaterLog
from kingbus.procedures.mistakes.log.mistakes import Mistake
from kingbus.procedures.mistakes.log.spools import Run, together
from kingbus.procedures.mistakes.shapes import Shape, in_sql, quoted
from kingbus.rows.definitions import Ask
from kingbus.rows.errors import InexactError
from kingbus.statements.course import lineages

_SAMPLE_ROWS: Final = 10_000


class FormerTexts:
    """Reads its table's rows when it is created.

    The later log must be read afterwards, to cover all writes to them.
    """

    def __init__(self, ask: Ask, shape: Shape, mistake: Mistake) -> None:
        self.table = shape.table
        self._mistake = mistake
        self._words: list[tuple[str, int, int]] = []  # column, point of its ALTER, rows with words
        course = mistake.course(shape.table)
        if course.former or course.keeps_places or course.shadows:
            return
        plain = {it.name.lower() for it in shape.columns if not it.is_generated}
        plain -= {name for key in shape.parents for name in key.columns}  # cascades are not logged
        for column in lineages(course.steps):
            name = column.new.lower()
            if not column.old or name not in plain or len(column.specs) != 1:
                continue
            step, spec = column.specs[0]
            if spec.type.endswith(("char", "text")):
                ((count,),) = ask(
                    f"SELECT COUNT(*) FROM (SELECT CONVERT(LEFT({quoted(name)}, 40) USING utf8mb4)"
                    f" v FROM {in_sql(shape.table)} LIMIT {_SAMPLE_ROWS}) s"
                    " WHERE v REGEXP '[^0-9.e+: -]'",
                    (),
                )
                self._words.append((name, step.point, count))

    def proven(self, later: LaterLog, decoders: Decoders) -> Iterator[str]:
        """The columns that have words in more rows than were written since."""
        if not later.is_whole or self.table in later.unread:
            return
        for name, point, count in self._words:
            runs = chain(self._mistake.runs(self.table), later.runs(self.table))
            with suppress(InexactError):
                if count > self._writes(name, (it for it in runs if it.point > point), decoders):
                    yield name

    def _writes(self, name: str, runs: Iterable[Run], decoders: Decoders) -> int:
        count = 0
        for group in together(runs):
            decoder = decoders.of(self.table, group[0].table_map, group[0].point, (name,))
            at = [each.name.lower() for each in decoder.columns].index(name)
            for rows in decoder.decode_all([event for run in group for event in run.events]):
                pairs = zip_longest(rows.before, rows.after)
                count += sum(not old or old[at] != new[at] for old, new in pairs if new)
        return count
