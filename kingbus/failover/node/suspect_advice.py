"""Chooses the advice for a suspect database server. This module does no I/O.

Clearing a mark makes one server's rows the measure for the others. A server that lacks transactions of the relay must
not get that role, or the complete servers would be rebuilt from it.
"""

from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import Final, NamedTuple

from kingbus.base.problems import Effect, Problem, ProblemCode
from kingbus.base.texts import (
    format_instance_add_command,
    format_instance_verify_command,
    format_promotion_command,
    format_source_reseeded_command,
    quote_shell_word,
)
from kingbus.failover.fitness import format_reseed_command
from kingbus.failover.problems import FailoverProblem
from kingbus.relay.state.instances import ROLE_SEEDING, ROLE_SOURCE, DatabaseInstance
from kingbus.relay.state.suspects import SuspicionKind, classify_suspicion

REBUILD_FROM_DUMP: Final = "rebuild it from a new dump of the source, and add it again"
"""The way to rebuild a replica if the only donor for `instance seed` would be a managed server."""


class Completeness(IntEnum):
    """Whether a server has all transactions of the relay, from best to worst."""

    COMPLETE = 1
    BEHIND = 2
    """It lacks some, and has yet to replicate them."""
    STUCK = 3
    """It lacks some, because its applier has stopped at data that differs."""
    UNKNOWN = 4
    LOST = 5
    """It has lost or replaced some, so that replication cannot bring them back."""


_UNAPPLIED: Final = frozenset({Completeness.BEHIND, Completeness.STUCK})


class _Remedy(NamedTuple):
    action: str
    advice: str
    effect: Effect = Effect.NONE
    advice_erases: bool = False


def possible_row_loss_problem(
    entry: DatabaseInstance,
    entries: Sequence[DatabaseInstance],
    completeness: Mapping[str, Completeness],
    version: str = "",
    omissions: str = "",
    *,
    is_managed: bool = False,
    has_donor: bool = True,
) -> Problem | None:
    """Return a problem if the source or a candidate may have lost rows.

    Other replicas may differ on purpose. `completeness` has a value for each entry's address. `version` is the
    server's, if known. `omissions` are the filters that it still replicates with.
    """
    if not (entry.data_risk_reason and _may_be_source(entry)):
        return None
    is_source, own = entry.role == ROLE_SOURCE, completeness[entry.address]
    usable = sorted(
        (e for e in entries if _may_be_source(e) and completeness[e.address] != Completeness.LOST),
        key=lambda e: (completeness[e.address], e.role != ROLE_SOURCE),
    )
    sound = next((e for e in usable if not e.data_risk_reason), None)
    text = (
        f"{'the source ' if is_source else ''}{entry.address} "
        f"{'is' if entry.suspect else 'may be'} suspect: {entry.data_risk_reason}"
    )
    is_lacking = own in {*_UNAPPLIED, Completeness.LOST}
    if is_lacking:
        text += "; it also lacks transactions that the relay has"
    vouch = format_source_reseeded_command(entry.identity)
    effect, erases = Effect.NONE, False
    if not entry.suspect:
        action = "kingbus doctor --as USER"
        advice = (
            f"have that examined with a login that has REPLICATION CLIENT and REPLICATION SLAVE: `{action}`. The relay "
            "examines it by itself if its own account has both. MariaDB also needs binlog_checksum=CRC32"
        )
        advice += "" if is_lacking else f". If you know that the shutdown was orderly: `{vouch}`"
    elif is_managed and is_source:
        effect = Effect.CHANGES_ROLE
        action = advice = (
            f"ask its provider whether it has lost rows. To accept the source's rows as they are: `{vouch}`"
        )
    elif sound is not None:
        action, advice, effect, erases = _advise_repair(entry, sound, completeness, version, has_donor=has_donor)
        if omissions and not is_source:
            # Neither a comparison nor a rebuild clears the mark while the filter stays.
            action = f"at {entry.address}, stop replicating with {omissions}, also in my.cnf"
            effect = Effect.NONE
            keep = f"{format_instance_add_command(entry.address)} --no-promote"
            advice = f"if the setting is wanted: `{keep}`. Otherwise, {action}. Then {advice}"
        whose = "the source's" if is_source else "its"
        advice += "" if is_lacking else f". To accept {whose} rows as they are: `{vouch}`"
    elif own == Completeness.COMPLETE or (own == Completeness.UNKNOWN and usable == [entry]):
        text += "; no server is known to have all rows, so choose one of them, and only one"
        action, advice = vouch, f"to choose this server, and accept its rows as they are: `{vouch}`"
        effect = Effect.CHANGES_ROLE
    else:
        text += "" if is_lacking else "; it is unknown whether it has all transactions of the relay"
        action, advice, effect, erases = _advise_other_choice(usable, completeness)
    code = ProblemCode.SOURCE_SUSPECT if is_source else FailoverProblem.INSTANCE_SUSPECT
    return Problem(
        code=code, subject=entry.address, text=text, action=action, advice=advice, effect=effect, advice_erases=erases
    )


def _may_be_source(entry: DatabaseInstance) -> bool:
    is_candidate = entry.may_promote and entry.role != ROLE_SEEDING and not entry.is_wiped
    return entry.role == ROLE_SOURCE or is_candidate


def _advise_repair(
    entry: DatabaseInstance,
    sound: DatabaseInstance,
    completeness: Mapping[str, Completeness],
    version: str,
    *,
    has_donor: bool,
) -> _Remedy:
    """Return the remedy for a suspect server while `sound` is not suspect."""
    word, verify = quote_shell_word(sound.address), format_instance_verify_command(entry.address)
    if sound.role != ROLE_SOURCE:
        verify += f" --against {word}"
    if entry.role == ROLE_SOURCE:
        verb, repair = "promote the replica", format_promotion_command(sound.address)
    elif has_donor:
        verb, repair = "rebuild it", format_reseed_command(entry, version)
    else:
        verb, repair = REBUILD_FROM_DUMP, format_instance_add_command(entry.address)
    step = repair if has_donor else f"{verb}: `{repair}`"
    erases = entry.role != ROLE_SOURCE
    effect = Effect.ERASES if erases else Effect.CHANGES_ROLE
    if entry.role == ROLE_SOURCE and completeness[entry.address] == Completeness.LOST:
        return _Remedy(repair, f"{verb}: `{repair}`", effect)
    if completeness[sound.address] in _UNAPPLIED:
        return _advise_catching_up(sound)
    kind = classify_suspicion(entry.suspect)
    is_measure_complete = completeness[sound.address] == Completeness.COMPLETE
    whose = "the source's" if sound.role == ROLE_SOURCE else "a replica's"
    advice = f"compare its rows with {whose}: `{verify}`. If they differ, {verb}: `{repair}`"
    # A server that does not catch up, such as one with a failed applier, cannot be compared.
    own = completeness[entry.address]
    mend = "put right what its applier's error names, with sql_log_bin = 0, and start replication"
    if own == Completeness.STUCK and is_measure_complete:
        return _Remedy(step, f"{verb}: `{repair}`. Or {mend}. Then compare its rows: `{verify}`", effect, erases)
    if own == Completeness.STUCK:
        return _Remedy(f"at {entry.address}, {mend}", f"{mend}. Then compare its rows: `{verify}`")
    if own == Completeness.BEHIND and kind is SuspicionKind.APPLIER_FAILED:
        action = _advise_catching_up(entry).action
        return _Remedy(action, f"{action}. Then {advice}", advice_erases=erases)
    if own == Completeness.BEHIND:
        advice = f"once it has caught up, {advice}"
    if kind is SuspicionKind.ROWS_DIFFER and is_measure_complete:
        return _Remedy(step, advice, effect, erases)
    return _Remedy(verify, advice, advice_erases=erases)


def _advise_other_choice(usable: Sequence[DatabaseInstance], completeness: Mapping[str, Completeness]) -> _Remedy:
    """Return the remedy for a server that cannot be chosen while all are suspect."""
    if usable and completeness[usable[0].address] == Completeness.COMPLETE:
        vouch = format_source_reseeded_command(usable[0].identity)
        return _Remedy(
            vouch,
            f"choose {usable[0].address}, which has all transactions of the relay, and accept its "
            f"rows as they are: `{vouch}`",
            Effect.CHANGES_ROLE,
        )
    if usable and completeness[usable[0].address] in _UNAPPLIED:
        return _advise_catching_up(usable[0])
    action = "kingbus source candidates"
    return _Remedy(
        action,
        f"start the database servers that are down, and see which of them has all transactions of the relay: "
        f"`{action}`",
    )


def _advise_catching_up(entry: DatabaseInstance) -> _Remedy:
    action = f"let {entry.address} catch up with the relay; start its replication if it is stopped"
    return _Remedy(action, f"{action}. The status then names the next step")
