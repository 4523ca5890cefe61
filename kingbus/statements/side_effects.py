"""Tracks logged views and triggers, through which a change can affect tables that it does not
name.
"""

from typing import Final

from kingbus.statements.reader import Name
from kingbus.statements.statement import ALL_TABLES, Statement

VIEWS_AND_TRIGGERS_MAX: Final = 100_000
"""The most views and triggers to remember. With more, every table counts as having a trigger."""
VIEW_AND_TRIGGER_KEYWORDS: Final = (b"trigger", b"view", b"rename", b"drop")
"""The keywords of which every statement that creates, renames or drops a view or trigger contains
at least one. Only statements with the first two keywords can create such an object.
"""

_VIEW_PLACEHOLDER_NAME: Final = ""
"""The placeholder trigger name that marks a name as a view."""


class SideEffects:
    """Tracks which names are views or have triggers. Pass the statements to `take` in log order.

    The server may or may not ignore the case of names. To be safe, a lookup ignores case, but a
    DROP removes only the exact spelling.
    """

    def __init__(self) -> None:
        self._known: dict[tuple[str, str], set[tuple[str, str, str]]] = {}
        """Maps each case-folded table name to entries of the schema and table as written, and a
        trigger name.
        """
        self._count = 0

    @property
    def words(self) -> tuple[bytes, ...]:
        """The keywords that a statement must contain to affect the known views and triggers. As
        long as none is known, RENAME and DROP do not matter.
        """
        return VIEW_AND_TRIGGER_KEYWORDS if self._known else VIEW_AND_TRIGGER_KEYWORDS[:2]

    def writing_has_side_effects(self, db: str, table: str) -> bool:
        """Tell whether writing to this name may have side effects, because it is a view or has a
        trigger.
        """
        return (
            self._count >= VIEWS_AND_TRIGGERS_MAX or _casefold_table_name(db, table) in self._known
        )

    def reading_has_side_effects(self, db: str, table: str) -> bool:
        """Tell whether reading this name may have side effects, because it is a view that may call
        functions.
        """
        return any(
            trigger == _VIEW_PLACEHOLDER_NAME
            for _, _, trigger in self._known.get(_casefold_table_name(db, table), ())
        )

    def take(self, statement: Statement) -> None:
        verb, what, subject = statement.verb, statement.object, statement.subject
        if self._count >= VIEWS_AND_TRIGGERS_MAX or "TEMPORARY" in statement.options:
            return
        if verb == "DROP" and what == "TRIGGER" and subject:
            self._forget_views_and_triggers(Name(subject.db, ALL_TABLES), subject.table)
        elif verb == "DROP" and what in {"TABLE", "VIEW", "DATABASE"}:
            for name in statement.names:
                self._forget_views_and_triggers(
                    name,
                    _VIEW_PLACEHOLDER_NAME if what == "VIEW" else None,
                    keeps_view=what == "TABLE",
                )
        elif what in {"TRIGGER", "VIEW"} and subject and statement.names:
            self._add(
                statement.names[0], _VIEW_PLACEHOLDER_NAME if what == "VIEW" else subject.table
            )
        for old, new in statement.renames:
            moved = list(self._known.get(_casefold_table_name(old.db, old.table), ()))
            self._forget_views_and_triggers(old)
            for _, _, trigger in moved:
                self._add(new, trigger)

    def _add(self, name: Name, trigger: str) -> None:
        own = self._known.setdefault(_casefold_table_name(name.db, name.table), set())
        if (entry := (name.db, name.table, trigger)) not in own:
            own.add(entry)
            self._count += 1

    def _forget_views_and_triggers(
        self, name: Name, only: str | None = None, *, keeps_view: bool = False
    ) -> None:
        """Forget the triggers and views of a table or schema, or only the trigger named `only`."""
        key, is_schema = _casefold_table_name(name.db, name.table), name.table == ALL_TABLES
        for each in [it for it in self._known if it[0] == key[0]] if is_schema else [key]:
            own = self._known.get(each, set())
            for db, table, trigger in list(own):
                is_named = db == name.db and (is_schema or table == name.table)
                if (
                    is_named
                    and only in {None, trigger}
                    and not (keeps_view and trigger == _VIEW_PLACEHOLDER_NAME)
                ):
                    own.remove((db, table, trigger))
                    self._count -= 1
            if not own:
                self._known.pop(each, None)


def _casefold_table_name(db: str, table: str) -> tuple[str, str]:
    return db.casefold(), table.casefold()
