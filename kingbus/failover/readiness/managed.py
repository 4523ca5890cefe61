"""Leaves out of `kingbus doctor` what a provider's managed server cannot offer. This module does no I/O."""

from collections.abc import Collection, Iterable, Iterator
from dataclasses import replace
from typing import Final

from kingbus.base.api_types import SyncerStatusData
from kingbus.failover.readiness.inspection import ServerInspection
from kingbus.failover.readiness.shortfalls import CheckedFeature, UnmetRequirement
from kingbus.failover.shared.setup_site import RELAY_USER
from kingbus.mysql.servers.privileges import MANAGED_SERVER_PRIVILEGES_ADVICE, SET_VARIABLES_PRIVILEGE
from kingbus.mysql.servers.reserved_connection import may_use_reserved_connection

_WITHHELD_DETAIL: Final = "the source is a managed server, whose provider withholds the privileges"


def is_run_by_provider(found: ServerInspection, *, is_managed_source: bool = False) -> bool:
    """Tell whether a server is managed, and the login may not change its variables. Then it has no my.cnf either."""
    return (found.is_managed or is_managed_source) and not may_set_variables(found)


def find_unavailable_features(
    source: ServerInspection, status: SyncerStatusData, *, is_by_position: bool
) -> dict[CheckedFeature, str]:
    """Return the features that the source's provider rules out, each with the reason. One in use is still judged."""
    failover = status.get("failover")
    if may_set_variables(source) or status["semi_sync"] or (failover and failover["is_guarded"]):
        return {}
    if not (source.is_managed or _has_logged_account(source, status)):
        return {}
    detail = _WITHHELD_DETAIL if source.is_managed else "the site is only a relay, and this login lacks the privileges"
    found = dict.fromkeys((CheckedFeature.SEMI_SYNC, CheckedFeature.FAILOVER), detail)
    if is_by_position:
        found[CheckedFeature.UNDO] = "the relay pulls from this server without GTIDs"
    return found


def may_set_variables(found: ServerInspection) -> bool:
    facts = found.server_state
    return facts.grants.has_required_privileges((SET_VARIABLES_PRIVILEGE,), facts.dialect)


def _has_logged_account(source: ServerInspection, status: SyncerStatusData) -> bool:
    """Recognize a relay-only site's account by its lack of the reserved connection. A provider may show no sign."""
    grants, dialect = source.relay_account_grants, source.server_state.dialect
    is_set_up = status.get("mysql_user") == RELAY_USER and bool(grants)
    return is_set_up and not any(may_use_reserved_connection(each, dialect=dialect) for each in grants)


def omit_unavailable(
    shortfalls: Iterable[UnmetRequirement], unavailable: Collection[CheckedFeature]
) -> list[UnmetRequirement]:
    return [each for each in shortfalls if each.feature not in unavailable]


def omit_forbidden_fixes(shortfalls: Iterable[UnmetRequirement]) -> Iterator[UnmetRequirement]:
    """Replace the fixes that need my.cnf or an unlogged statement, for a server that its provider runs."""
    for each in shortfalls:
        action = each.action
        if each.missing_privileges or each.sql_statements:
            action = MANAGED_SERVER_PRIVILEGES_ADVICE
        elif each.my_cnf_options:
            options = ", ".join(f"{name} = {value}" for name, value in each.my_cnf_options.items())
            action = f"set {options} in the provider's parameters"
        yield replace(each, action=action, my_cnf_options={}, missing_privileges=(), sql_statements=())
