"""Judges the primary of a relay-only site, and asks nothing of it that the relay does not need. No I/O."""

from collections.abc import Iterator
from typing import Final

from kingbus.base.gtid_texts import SWITCH_GTIDS_ON_HINT
from kingbus.failover.readiness.server_rules import list_unmet_requirements_before_setup
from kingbus.failover.readiness.shortfalls import CheckedFeature, UnmetRequirement
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE
from kingbus.relay.source.advice import VERDICT_WARNING
from kingbus.setup.folder.site import SetupError
from kingbus.setup.prepare.survey import Server

_FOR_CONNECTORS: Final = {"binlog_format": "ROW", "binlog_row_image": "FULL"}


def require_source(server: Server) -> None:
    for each in _list_unmet(server):
        if not each.is_only_recommendation:
            raise SetupError(f"{server.address} cannot be the source: {each.text}", hint=_advise(each))


def require_account_changes(server: Server) -> None:
    """Require that the operator can change the relay's account there, with statements that are logged."""
    facts, by_hand = server.facts, "or set the relay up by hand: docs/operating/one-node.md"
    if facts.dialect.version < ((10, 2) if facts.dialect.is_mariadb else (5, 7)):
        raise SetupError(f"{server.address} is too old for the set-up", hint=f"upgrade it, {by_hand}")
    if not facts.is_writable:
        raise SetupError(
            f"{server.address} is read-only, so the relay's account cannot be changed there",
            hint=f"name the primary, {by_hand}",
        )
    lacked = [name for name in ("CREATE USER", "SELECT", "REPLICATION SLAVE") if not facts.grants.has_privilege(name)]
    if lacked := lacked + ([] if server.may_grant else ["GRANT OPTION"]):
        raise SetupError(
            f"{facts.grants.account} cannot manage the relay's account at {server.address}, because it lacks "
            + ", ".join(lacked),
            hint="give --as the administrator that the provider has created, or one with these privileges on *.*",
        )


def list_notes(server: Server) -> Iterator[str]:
    # A primary may replicate too, as during a migration, so this is no reason to refuse.
    if sources := ", ".join(link.address for link in server.facts.links if not link.is_stopped):
        yield (
            f"{server.address} replicates from {sources}. If it is a read replica, prepare the site with the primary's "
            "address instead: an account that is created at a replica is a transaction that its primary lacks"
        )
    if server.mode == FILE_POSITION_MODE:
        yield (
            f"{server.address} has no GTIDs, so readers keep a file and a position. After a change of primary, the "
            "relay may need you to name its place there. Undo, recoveries and automatic failover need GTIDs; "
            f"{SWITCH_GTIDS_ON_HINT}"
        )
    for each in _list_unmet(server):
        yield f"{server.address}: {each.text}" + (f" ({advice})" if (advice := _advise(each)) else "")
    for check in server.inspection.checks:
        if check.name in _FOR_CONNECTORS and check.verdict == VERDICT_WARNING:
            wanted = _FOR_CONNECTORS[check.name]
            yield (
                f"{server.address}: {check.name} is {check.value}, but connectors need {wanted}, or they miss data "
                f"without an error ({check.hint}). Open sessions keep the old value, so then reconnect the applications"
            )


def _list_unmet(server: Server) -> list[UnmetRequirement]:
    unmet = list_unmet_requirements_before_setup(server.inspection, frozenset(), is_source=True)
    return [each for each in unmet if each.feature is CheckedFeature.RELAY]


def _advise(unmet: UnmetRequirement) -> str:
    lines = ", ".join(f"{name} = {value}" for name, value in unmet.my_cnf_options.items())
    return unmet.action or (lines and f"in the server's settings: {lines}")
