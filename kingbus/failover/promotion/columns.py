"""Compares two servers' definitions of tables, as `relay.source.choice.columns` compares table maps. No I/O.

Unlike the maps, definitions exist for every table, and have signs, names and character sets at every server.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from kingbus.failover.promotion.observations import PromotionObservations
from kingbus.failover.verify.definitions import Column
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.statements.redefinitions import ALL_COLUMNS
from kingbus.mysql.statements.statement import QualifiedTableName

type TableColumns = Mapping[QualifiedTableName, Sequence[Column]]

_UNDECODED_PATTERN: Final = re.compile(
    r"^(?:tiny|medium|long)(?=text|blob)|(?:(?<=char)|(?<=varbinary)|(?<=^float)|(?<=^double))\([\d,]+\)"
    r"|(?<=^decimal\()\d+"
)
"""Matches the parts of a type that change no decoded value: most lengths, and a DECIMAL's precision."""


def describe_difference(old: Sequence[Column], new: Sequence[Column], explained: Collection[str] = ()) -> str:
    """Say what a reader with the `old` columns would decode wrongly, apart from the case-folded names `explained`."""
    if ALL_COLUMNS in explained:
        return ""
    old, new = ([each for each in side if each.name.casefold() not in explained] for side in (old, new))
    if len(old) != len(new):
        return f"{len(new)} columns instead of {len(old)}"
    for was, now in zip(old, new, strict=True):
        if was.name.casefold() != now.name.casefold():
            return f"{was.name} has given its place to {now.name}"
        if _name_decoding(was) != _name_decoding(now):
            return f"{was} has become {now}"
        # For a TIMESTAMP, the versions' defaults differ.
        if now.is_nullable and not was.is_nullable and was.kind != "timestamp":
            return f"{was.name} may now be NULL"
    return ""


def _name_decoding(column: Column) -> tuple[str, str]:
    if column.kind in {"enum", "set"}:
        return column.full_type, ""
    declared = _UNDECODED_PATTERN.sub("", column.full_type)
    charset = column.collation.partition("_")[0].replace("mb3", "mb4")
    return declared if column.kind.endswith("int") else declared.removesuffix(" unsigned"), charset


def has_caught_up(observed: PromotionObservations, old: DatabaseServerFacts) -> bool:
    """Return whether the candidate has all that it will get of the transactions in `old`, an earlier observation."""
    relay, new = observed.relay, observed.new
    wanted = old.executed.subtract(relay.accepted_lost_gtids)
    if observed.accepts_data_loss and relay.status != "running":
        wanted = relay.required_gtids
    return not new.missing_gtids(wanted)
