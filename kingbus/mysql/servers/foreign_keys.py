"""Queries that list a server's foreign keys from information_schema, and functions that parse the results.

If an account may only read a table, MariaDB shows the table's foreign keys but hides their ON UPDATE and ON DELETE
rules.
"""

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from typing import Final

from kingbus.mysql.rows.definitions import QueryFunction
from kingbus.mysql.statements.statement import QualifiedTableName

FOREIGN_KEY_COLUMNS_QUERY: Final = (
    "SELECT constraint_schema, table_name, constraint_name, referenced_table_schema,"
    " referenced_table_name, ordinal_position, column_name, referenced_column_name"
    " FROM information_schema.key_column_usage WHERE referenced_table_name IS NOT NULL"
)
FOREIGN_KEY_RULES_QUERY: Final = (
    "SELECT constraint_schema, table_name, constraint_name, update_rule, delete_rule"
    " FROM information_schema.referential_constraints WHERE TRUE"
)
"""The query for the ON UPDATE and ON DELETE rules of all foreign keys. Like `FOREIGN_KEY_COLUMNS_QUERY`, it ends in a
WHERE clause, so a caller may append further conditions with AND.
"""
HIDDEN_FOREIGN_KEY_RULE: Final = "(hidden from this user)"


@dataclass(frozen=True, slots=True, kw_only=True)
class ForeignKey:
    """A foreign key from `columns` of the `child_table` table to `referenced_columns` of the `parent_table` table.

    Column names are in lower case, and the parent table need not exist. `on_update_rule` and `on_delete_rule` are an
    action such as CASCADE, "" for RESTRICT and NO ACTION, or `HIDDEN_FOREIGN_KEY_RULE` if the user may not see the
    action.
    """

    name: str
    child_table: QualifiedTableName
    columns: tuple[str, ...]
    parent_table: QualifiedTableName
    referenced_columns: tuple[str, ...]
    on_update_rule: str
    on_delete_rule: str

    @property
    def may_change_child_rows(self) -> bool:
        return bool(self.on_update_rule or self.on_delete_rule)

    def __str__(self) -> str:
        rules = {"DELETE": self.on_delete_rule, "UPDATE": self.on_update_rule}
        acts = "".join(f" ON {kind} {rule}" for kind, rule in rules.items() if rule)
        return f"foreign key {self.name} from {self.child_table} to {self.parent_table}{acts}"


def read_foreign_keys(ask: QueryFunction) -> list[ForeignKey]:
    return parse_foreign_keys(ask(FOREIGN_KEY_COLUMNS_QUERY, ()), ask(FOREIGN_KEY_RULES_QUERY, ()))


def parse_foreign_keys(keys: Iterable[Iterable[object]], rules: Iterable[Iterable[object]]) -> list[ForeignKey]:
    """Build the foreign keys from the rows of `FOREIGN_KEY_COLUMNS_QUERY` and `FOREIGN_KEY_RULES_QUERY`, sorted by
    table and name.
    """
    known = {
        row[:3]: ["" if rule in {"RESTRICT", "NO ACTION"} else rule for rule in row[3:]]
        for row in (tuple(map(str, each)) for each in rules)
    }
    parts: dict[tuple[str, ...], list[tuple[int, str, str]]] = {}
    for *names, place, own, other in (map(str, each) for each in keys):
        parts.setdefault(tuple(names), []).append((int(place), own.lower(), other.lower()))
    found = []
    for (schema, table, name, *parent), pairs in sorted(parts.items()):
        on_update, on_delete = known.get((schema, table, name), (HIDDEN_FOREIGN_KEY_RULE, HIDDEN_FOREIGN_KEY_RULE))
        _, columns, referenced = zip(*sorted(pairs), strict=True)
        found.append(
            ForeignKey(
                name=name,
                child_table=QualifiedTableName(schema, table),
                columns=columns,
                parent_table=QualifiedTableName(*parent),
                referenced_columns=referenced,
                on_update_rule=on_update,
                on_delete_rule=on_delete,
            )
        )
    return found


def follow_cascades(
    keys: Collection[ForeignKey],
    deleted: Collection[QualifiedTableName],
    updated: Callable[[QualifiedTableName], Collection[str]],
) -> list[ForeignKey]:
    """List the keys through which a change may have cascaded, over all levels, parents first.

    The change has `deleted` rows in some tables, and `updated` names the columns that it wrote.
    """
    reached: list[ForeignKey] = []
    emptied, written = set(deleted), set[tuple[QualifiedTableName, str]]()
    while more := [
        key
        for key in keys
        if key not in reached
        if (key.on_delete_rule and key.parent_table in emptied)
        or (
            key.on_update_rule
            and any(
                (key.parent_table, it) in written or it in updated(key.parent_table) for it in key.referenced_columns
            )
        )
    ]:
        reached += more
        for key in more:
            if key.parent_table in emptied and key.on_delete_rule not in {"", "SET NULL"}:
                emptied.add(key.child_table)
            else:
                written.update((key.child_table, name) for name in key.columns)
    return reached
