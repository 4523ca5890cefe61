"""Which features `kingbus doctor --as USER` judges at a managed source, and with which fixes."""

from dataclasses import replace
from typing import Any

import pytest

from kingbus.base.errors import KingbusError
from kingbus.failover.readiness import server_rules, site_rules
from kingbus.failover.readiness.inspection import ServerInspection
from kingbus.failover.readiness.server_rules import collect_server_fixes
from kingbus.failover.readiness.shortfalls import CheckedFeature
from kingbus.failover.shared.setup_site import RELAY_USER
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.privileges import ALL_PRIVILEGES_GRANTS, SET_VARIABLES_PRIVILEGE, Grants
from kingbus.relay.source.advice import VERDICT_WARNING, SettingCheckResult
from kingbus.relay.state.instances import ROLE_SOURCE

FACTS = DatabaseServerFacts(
    address="a:1", dialect=ReplicationSqlDialect.from_version_string("8.4.2"), uuid="", server_id=1, executed=GtidSet()
)
MANAGED = ServerInspection(server_state=replace(FACTS, is_managed=True), is_managed=True)
ROW: Any = {"address": "a:1", "role": ROLE_SOURCE, "verdict": "fit", "code": ""}
STATUS: Any = {"semi_sync": False, "mysql_user": "relay"}


def with_relay_account(privilege: str) -> ServerInspection:
    return ServerInspection(server_state=FACTS, relay_account_grants=[Grants(lines=[f"GRANT {privilege} ON *.* TO r"])])


@pytest.mark.parametrize(
    ("found", "changed", "is_by_position", "unavailable"),
    [
        (MANAGED, {}, False, {"semi-sync", "failover"}),
        (MANAGED, {}, True, {"semi-sync", "failover", "undo"}),
        (MANAGED, {"semi_sync": True}, False, set()),
        (MANAGED, {"failover": {"is_guarded": True}}, False, set()),
        (replace(MANAGED, server_state=replace(FACTS, grants=ALL_PRIVILEGES_GRANTS)), {}, False, set()),
        (ServerInspection(server_state=FACTS), {}, True, set()),
        (with_relay_account("REPLICATION SLAVE"), {"mysql_user": RELAY_USER}, False, {"semi-sync", "failover"}),
        (with_relay_account("CONNECTION_ADMIN"), {"mysql_user": RELAY_USER}, False, set()),
    ],
)
def test_only_unused_features_that_a_provider_withholds_are_unavailable(
    found: ServerInspection, changed: dict[str, Any], is_by_position: bool, unavailable: set[str]
) -> None:
    assert (
        set(site_rules.find_unavailable_features(found, STATUS | changed, is_by_position=is_by_position)) == unavailable
    )


def test_binlog_format_is_still_advised_without_undo() -> None:
    found = replace(MANAGED, checks=[SettingCheckResult(name="binlog_format", value="MIXED", verdict=VERDICT_WARNING)])
    unavailable = site_rules.find_unavailable_features(found, STATUS, is_by_position=True)
    listed = server_rules.list_unmet_source_requirements(found, ROW, STATUS, unavailable)
    (left,) = site_rules.omit_unavailable(listed, unavailable)
    assert (left.feature, left.is_only_recommendation) == (CheckedFeature.RELAY, True)


def test_fixes_need_neither_my_cnf_nor_unlogged_statements() -> None:
    listed = server_rules.list_unmet_source_requirements(MANAGED, ROW, STATUS | {"semi_sync": True})
    assert collect_server_fixes(MANAGED, listed).my_cnf
    allowed = list(site_rules.omit_forbidden_fixes(listed))
    fixes = collect_server_fixes(MANAGED, allowed)
    assert not (fixes.my_cnf or fixes.statements)
    assert all(each.action for each in allowed)


@pytest.mark.parametrize("is_managed", [False, True])
def test_missing_privileges_get_an_unlogged_grant_only_at_a_server_of_ones_own(is_managed: bool) -> None:
    with pytest.raises(KingbusError) as raised:
        replace(FACTS, is_managed=is_managed).require_privileges((SET_VARIABLES_PRIVILEGE,))
    assert ("sql_log_bin" in raised.value.hint) is not is_managed
