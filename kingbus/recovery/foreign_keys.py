"""A server's foreign keys: the queries for them, and what the answers mean. Pure.

MariaDB hides the rules of a key from an account that may only read the table, but shows the key.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from kingbus.recovery.statements import Table

KEYS: Final = (
    "SELECT DISTINCT constraint_schema, table_name, constraint_name,"
    " referenced_table_schema, referenced_table_name"
    " FROM information_schema.key_column_usage WHERE referenced_table_name IS NOT NULL"
)
RULES: Final = (
    "SELECT constraint_schema, table_name, constraint_name, update_rule, delete_rule"
    " FROM information_schema.referential_constraints WHERE TRUE"
)
"""Both may be continued with AND."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ForeignKey:
    """The parent need not exist. The rules are words such as `SET NULL`; "" if they are hidden."""

    name: str
    child: Table
    parent: Table
    on_update: str
    on_delete: str

    @property
    def may_change_rows(self) -> bool:
        return not {self.on_update, self.on_delete} <= {"RESTRICT", "NO ACTION"}


def keys_of(
    keys: Iterable[Iterable[object]], rules: Iterable[Iterable[object]]
) -> list[ForeignKey]:
    """From the rows of both queries."""
    known = {row[:3]: row[3:] for row in (tuple(map(str, each)) for each in rules)}
    found = []
    for schema, table, name, *parent in (map(str, each) for each in keys):
        on_update, on_delete = known.get((schema, table, name), ("", ""))
        found.append(
            ForeignKey(
                name=name,
                child=Table(schema, table),
                parent=Table(*parent),
                on_update=on_update,
                on_delete=on_delete,
            )
        )
    return found
