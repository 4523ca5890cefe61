"""Tracks the views and triggers that DDL in the binlog creates, because a statement that uses them can change tables
that it does not name. It also tracks the swaps of pt-online-schema-change, whose triggers last until it has finished.
"""

from typing import Final

from kingbus.base.inputs.table_patterns import is_swapped_out_name
from kingbus.mysql.statements.reader import ParsedTableName
from kingbus.mysql.statements.statement import ALL_TABLES, ParsedBinlogStatement

TRACKED_VIEWS_AND_TRIGGERS_MAX: Final = 100_000
"""The maximum number of views and triggers from the binlog that are remembered. Once this limit is reached, every table
is assumed to have a trigger, which is the safe assumption.
"""
VIEW_OR_TRIGGER_DDL_KEYWORDS: Final = (b"trigger", b"view", b"rename", b"drop")
"""Every statement that creates, renames or drops a view or a trigger contains at least one of these keywords, so other
statements need not be parsed. Creating a view or trigger needs one of the first two keywords.
"""

_VIEW_PLACEHOLDER_NAME: Final = ""
"""Views are stored in the same set as triggers. This empty trigger name marks an entry as a view."""


class ViewAndTriggerTracker:
    """Tracks which tables have triggers and which names are views, according to the DDL in the binlog. Pass the
    statements to `track_statement` in binlog order.

    Whether the source ignores the case of table names is unknown. To be safe, a lookup ignores case, but a DROP removes
    only the exact spelling.
    """

    def __init__(self) -> None:
        self._known: dict[tuple[str, str], set[tuple[str, str, str]]] = {}
        """The known views and triggers. Each case-folded (schema, table) maps to a set of (schema, table, trigger
        name), in their original spelling.
        """
        self._count = 0
        self._swapped: dict[tuple[str, str], str] = {}
        """Maps the schema and name of each table that pt-online-schema-change has swapped out to its former name."""

    @property
    def relevant_keywords(self) -> tuple[bytes, ...]:
        """The keywords of which a statement must contain at least one to create, rename or drop a view or trigger.
        RENAME and DROP are left out while no view or trigger is known.
        """
        return VIEW_OR_TRIGGER_DDL_KEYWORDS if self._known else VIEW_OR_TRIGGER_DDL_KEYWORDS[:2]

    def is_view_or_has_trigger(self, db: str, table: str) -> bool:
        """Return whether writing to `db`.`table` may change other tables too, because it is a view or has a trigger.
        Always True once too many views and triggers exist to track.
        """
        return self._count >= TRACKED_VIEWS_AND_TRIGGERS_MAX or _casefold_table_name(db, table) in self._known

    def is_tracked_view(self, db: str, table: str) -> bool:
        """Return whether `db`.`table` is a known view. Reading a view may call stored functions, which can change other
        tables.
        """
        return any(
            trigger == _VIEW_PLACEHOLDER_NAME for _, _, trigger in self._known.get(_casefold_table_name(db, table), ())
        )

    def is_being_swapped(self, db: str, table: str) -> bool:
        """Return whether pt-online-schema-change has replaced the table, and has not yet dropped the old one or its
        triggers.
        """
        return any(schema == db and former == table for (schema, _), former in self._swapped.items())

    def track_statement(self, statement: ParsedBinlogStatement) -> None:
        verb, what, subject = statement.verb, statement.object_kind, statement.defined_object_name
        if self._count >= TRACKED_VIEWS_AND_TRIGGERS_MAX or "TEMPORARY" in statement.modifier_keywords:
            return
        if verb == "DROP" and what == "TRIGGER" and subject:
            self._forget_views_and_triggers(ParsedTableName(subject.schema_name, ALL_TABLES), subject.table)
        elif verb == "DROP" and what in {"TABLE", "VIEW", "DATABASE"}:
            for name in statement.names:
                self._forget_views_and_triggers(
                    name, _VIEW_PLACEHOLDER_NAME if what == "VIEW" else None, keeps_view=what == "TABLE"
                )
        elif what in {"TRIGGER", "VIEW"} and subject and statement.names:
            self._add(statement.names[0], _VIEW_PLACEHOLDER_NAME if what == "VIEW" else subject.table)
        for old, new in statement.table_renames:
            moved = list(self._known.get(_casefold_table_name(old.schema_name, old.table), ()))
            self._forget_views_and_triggers(old)
            for _, _, trigger in moved:
                self._add(new, trigger)
            if is_swapped_out_name(new.table, old.table) and len(self._swapped) < TRACKED_VIEWS_AND_TRIGGERS_MAX:
                self._swapped[new.schema_name, new.table] = old.table

    def _add(self, name: ParsedTableName, trigger: str) -> None:
        own = self._known.setdefault(_casefold_table_name(name.schema_name, name.table), set())
        if (entry := (name.schema_name, name.table, trigger)) not in own:
            own.add(entry)
            self._count += 1

    def _forget_views_and_triggers(
        self, name: ParsedTableName, only: str | None = None, *, keeps_view: bool = False
    ) -> None:
        """After a DROP or RENAME, forget the triggers on the table `name`, and that `name` is a view. A table name of
        `*` covers the whole schema.

        With `only`, just the trigger of that name is forgotten. With `keeps_view`, views stay.
        """
        key, is_schema = (_casefold_table_name(name.schema_name, name.table), name.table == ALL_TABLES)
        self._swapped.pop((name.schema_name, name.table), None)
        for each in [it for it in self._known if it[0] == key[0]] if is_schema else [key]:
            own = self._known.get(each, set())
            for db, table, trigger in list(own):
                is_named = db == name.schema_name and (is_schema or table == name.table)
                if is_named and only in {None, trigger} and not (keeps_view and trigger == _VIEW_PLACEHOLDER_NAME):
                    own.remove((db, table, trigger))
                    self._count -= 1
                    self._swapped.pop((db, table), None)
            if not own:
                self._known.pop(each, None)


def _casefold_table_name(db: str, table: str) -> tuple[str, str]:
    return db.casefold(), table.casefold()
