"""Compares what two servers have besides rows: accounts, grants, definitions of tables, indexes and stored programs.

A finding names the attributes that differ and never their values, which may be secret.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus.failover.verify.accounts import read_accounts, read_grants
from kingbus.failover.verify.catalog import HIDDEN, PRINTED_SQL, Attributes, Catalog, Objects
from kingbus.failover.verify.pair import ComparedServerPair
from kingbus.failover.verify.table_rules import read_table_rules
from kingbus.failover.verify.tables import DIFFERENT, EQUAL, EXTRA, MISSING, NOT_COMPARED
from kingbus.mysql.servers.errors import ServerRefusedError

DEFINITION: Final = "definition"
"""The kind of a finding about a table's defaults, constraints, partitioning or options."""

_READS_TO_PROVE_DIFFERENCE: Final = 4
_READS_MAX: Final = 10
_PAUSE_SECONDS: Final = 0.03


@dataclass(frozen=True, slots=True)
class ObjectFinding:
    """An object that is not known to be equal. The name `*` stands for all of its kind."""

    kind: str
    name: str
    verdict: str
    reason: str = ""


@dataclass(frozen=True, slots=True)
class _Kind:
    name: str
    read: Callable[[Catalog], Objects]
    privilege: str = "SELECT"
    """The privilege on `*.*` without which a server silently hides such objects."""
    is_of_table: bool = False


_KINDS: Final = (
    _Kind("account", read_accounts),
    _Kind("grant", read_grants),
    _Kind(DEFINITION, read_table_rules, is_of_table=True),
    _Kind("index", Catalog.read_indexes, is_of_table=True),
    _Kind("trigger", Catalog.read_triggers, "TRIGGER", is_of_table=True),
    _Kind("routine", Catalog.read_routines),
    _Kind("view", Catalog.read_views),
    _Kind("event", Catalog.read_events, "EVENT"),
)


def compare_objects(
    pair: ComparedServerPair, catalogs: Sequence[Catalog], *, only_of_tables: bool
) -> Iterator[ObjectFinding]:
    """Yield the objects that differ or cannot be compared.

    Raises ServerConnectionLostError and ReplicaLagError.
    """
    grants = {server.address: server.read_current_user_grants() for server in pair.servers}
    for kind in _KINDS:
        if only_of_tables and not kind.is_of_table:
            continue
        if blind := [at for at, held in grants.items() if not held.has_privilege(kind.privilege)]:
            reason = f"the user lacks {kind.privilege} ON *.* at {' and '.join(blind)}"
            yield ObjectFinding(kind.name, "*", NOT_COMPARED, reason)
        else:
            yield from _compare_kind(pair, catalogs, kind)


def judge_object(own: Attributes | None, other: Attributes | None, *, is_mixed: bool) -> tuple[str, str]:
    """Return the verdict and its reason for one object. None means that a server lacks it."""
    if own is None or other is None:
        return (EQUAL if own is other else MISSING if own is None else EXTRA), ""
    common = own.keys() & other.keys()
    hidden = {name for name in common if HIDDEN in (own[name], other[name])}
    differing = sorted(name for name in common - hidden if own[name] != other[name])
    if is_mixed and differing == [PRINTED_SQL]:
        return NOT_COMPARED, "the SQL text differs, perhaps only in how each server prints it"
    if differing:
        return DIFFERENT, f"differs in {', '.join(differing)}"
    if hidden:
        needed = "SHOW VIEW" if PRINTED_SQL in hidden else "SELECT"
        return NOT_COMPARED, f"the user needs {needed} on all schemas to see the definition"
    return EQUAL, ""


def _compare_kind(pair: ComparedServerPair, catalogs: Sequence[Catalog], kind: _Kind) -> list[ObjectFinding]:
    """Read all objects of a kind until each was equal once, or has stayed the same for too long.

    The servers catch up before each read, so lag cannot explain a difference that stays.
    """
    unequal: dict[str, tuple[Attributes | None, Attributes | None]] | None = None
    repeats: dict[str, int] = {}
    is_mixed, refusals = catalogs[0].is_mixed, 0
    for number in range(_READS_MAX):
        time.sleep(_PAUSE_SECONDS * number)
        pair.catch_up()
        try:
            own, other = map(kind.read, catalogs)
        except ServerRefusedError as error:
            if (refusals := refusals + 1) == _READS_TO_PROVE_DIFFERENCE:
                return [ObjectFinding(kind.name, "*", NOT_COMPARED, str(error))]
            continue
        before = unequal or {}
        unequal = {
            name: (own.get(name), other.get(name))
            for name in (sorted(own | other) if unequal is None else unequal)
            if judge_object(own.get(name), other.get(name), is_mixed=is_mixed)[0] != EQUAL
        }
        repeats = {it: repeats[it] + 1 if before.get(it) == unequal[it] else 1 for it in unequal}
        if all(count >= _READS_TO_PROVE_DIFFERENCE for count in repeats.values()):
            break
    return [
        ObjectFinding(kind.name, name, *judge_object(*both, is_mixed=is_mixed))
        if repeats[name] >= _READS_TO_PROVE_DIFFERENCE
        else ObjectFinding(kind.name, name, NOT_COMPARED, "it keeps changing")
        for name, both in (unequal or {}).items()
    ]
