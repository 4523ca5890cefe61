"""Grants are read, needs are translated for each release, and the manual lists what is declared."""

import pytest

from kingbus.base.errors import KingbusError
from kingbus.cli.doctor.replica_servers import REQUIRED_PRIVILEGES
from kingbus.failover.shared import rights
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.privileges import (
    GLOBAL_PRIVILEGE_LEVEL,
    GROUP_MEMBERS_PRIVILEGES,
    PROMOTION_PRIVILEGES,
    SEE_REPLICATION,
    WORKER_STATUS_PRIVILEGES,
    Grants,
    PrivilegeRequirement,
    PrivilegeRequirements,
)
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.run import rights as restore
from kingbus.recover.undo import rights as undo
from tests.support.manual import REFERENCE, text_of
from tests.support.privileges import format_grant_clauses

SERVERS = {
    "MySQL 8 and 9": ReplicationSqlDialect.from_version_string("8.4.2"),
    "MySQL 5.7": ReplicationSqlDialect.from_version_string("5.7.20"),
    "MariaDB": ReplicationSqlDialect.from_version_string("10.11.18-MariaDB"),
}
LISTS = {
    "Recovery": (restore.REQUIRED_RECOVERY_PRIVILEGES, restore.OPTIONAL_RECOVERY_PRIVILEGES),
    "Undo": (undo.REQUIRED_UNDO_PRIVILEGES, undo.OPTIONAL_UNDO_PRIVILEGES),
    "Checking replicas": (REQUIRED_PRIVILEGES, WORKER_STATUS_PRIVILEGES),
}
FAILOVER = {
    "end sessions that block read-only": rights.KILL_SESSIONS_PRIVILEGES,
    "move scheduled events": rights.MOVE_EVENTS_PRIVILEGES,
    "install the semi-sync plugin": rights.INSTALL_PLUGIN_PRIVILEGES,
    "see group members and workers' errors": GROUP_MEMBERS_PRIVILEGES + WORKER_STATUS_PRIVILEGES,
    "rejoin": rights.REQUIRED_REJOIN_PRIVILEGES,
    "rewind": rights.REWIND_PRIVILEGES,
}
"""The rows of the promotion's table after the first, whose privileges they do not repeat."""


def section(heading: str) -> str:
    return (REFERENCE / "privileges.md").read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]


def listed(needs: list[PrivilegeRequirement], dialect: ReplicationSqlDialect) -> str:
    words = []
    for need in needs:
        place = (
            f" on `{need.privilege_level}`" if need.privilege_level is not None and need.privilege_level.schema else ""
        )
        words += [f"`{name}`{place}" for name in need.privilege_names_for(dialect)]
    return ", ".join(dict.fromkeys(words))


def table(always: PrivilegeRequirements, sometimes: PrivilegeRequirements) -> str:
    rows = ["| server | the user needs |", "|---|---|"]
    for server, dialect in SERVERS.items():
        parts = [listed(list(always), dialect)]
        for purpose in dict.fromkeys(need.task_description for need in sometimes):
            if names := listed([need for need in sometimes if need.task_description == purpose], dialect):
                parts.append(f"to {purpose}: {names}")
        rows.append(f"| {server} | {'; '.join(parts)} |")
    return "\n".join(rows) + "\n"


@pytest.mark.parametrize("heading", LISTS)
def test_the_manual_lists_the_declared_privileges(heading: str) -> None:
    wanted = table(*LISTS[heading])
    if wanted not in section(heading):
        pytest.fail(f"{heading} must have this table:\n{wanted}")


def test_the_manual_lists_the_privileges_of_promotion_and_rejoin() -> None:
    shown = {need for needs in FAILOVER.values() for need in needs}
    assert shown >= {*rights.OPTIONAL_PROMOTION_PRIVILEGES, *rights.OPTIONAL_REJOIN_PRIVILEGES}
    dialects = SERVERS["MySQL 8 and 9"], SERVERS["MariaDB"]
    always = {each: listed(list(rights.REQUIRED_PROMOTION_PRIVILEGES), each) for each in dialects}
    wanted = f"| promote | {' | '.join(always.values())} |\n"
    for purpose, needs in FAILOVER.items():
        cells = [
            ", ".join(name for name in listed(list(needs), each).split(", ") if name not in first)
            for each, first in always.items()
        ]
        wanted += f"| {purpose} | {' | '.join(cells)} |\n"
    if wanted not in section("Promotion"):
        pytest.fail(f"promotion must have these rows:\n{wanted}")


@pytest.mark.parametrize("server", ["MySQL 8 and 9", "MariaDB"])
def test_guard_account_is_granted_all_privileges_that_its_procedures_need(server: str) -> None:
    needs = (
        rights.REQUIRED_PROMOTION_PRIVILEGES
        + rights.OPTIONAL_PROMOTION_PRIVILEGES
        + rights.REQUIRED_REJOIN_PRIVILEGES
        + rights.OPTIONAL_REJOIN_PRIVILEGES
    )
    needs += rights.REQUIRED_SEED_PRIVILEGES + rights.OPTIONAL_SEED_PRIVILEGES
    (granted,) = format_grant_clauses(
        tuple(each for each in needs if each.privilege_level == GLOBAL_PRIVILEGE_LEVEL), SERVERS[server]
    )
    # `instance verify` clears a filter's mark only if it sees views, triggers and events.
    granted = granted.replace(" ON *.*", ", SHOW VIEW ON *.*")
    assert {"TRIGGER", "EVENT"} <= set(granted.split(", "))
    # One GRANT serves all versions. 8.0 knows only SET_USER_ID, and 8.4 only SET_ANY_DEFINER.
    statement = f"GRANT {granted} TO guard".replace("SET_ANY_DEFINER", "SUPER")
    assert Grants(lines=[statement]).has_required_privileges(needs, SERVERS[server])
    assert statement in " ".join(text_of("guard").split())


def test_show_grants_lines_are_parsed_into_table_privileges() -> None:
    def allow(*lines: str) -> bool:
        return Grants(lines=lines).has_privilege("TRIGGER", QualifiedTableName("my_shop", "t"))

    everything = "GRANT ALL PRIVILEGES ON *.* TO u"
    assert allow(everything)
    assert allow(r"GRANT SELECT, TRIGGER ON `my\_%`.* TO u")
    assert allow("GRANT SELECT,TRIGGER ON my_shop.t TO u")  # with sql_quote_show_create=OFF
    assert not allow("GRANT SELECT ON *.* TO u", "GRANT TRIGGER ON `my_shop`.`other` TO u")
    assert not allow(everything, "REVOKE TRIGGER ON `my_shop`.* FROM u")
    assert not Grants(lines=["GRANT ALL PRIVILEGES ON `%`.* TO u"]).has_privilege("PROCESS")


@pytest.mark.parametrize(
    ("on", "allows"),
    [("`my_shop`.*", True), ("`my%`.*", True), ("`my-shop`.`t`", True), ("`my_shop`.`t`", False), ("`my%`.`t`", False)],
)
def test_wildcards_apply_only_in_schema_level_grants(on: str, allows: bool) -> None:
    grants = Grants(lines=[f"GRANT TRIGGER ON {on} TO u"])
    assert grants.has_privilege("TRIGGER", QualifiedTableName("my-shop", "t")) == allows


def test_a_partial_revoke_limits_only_the_global_grant() -> None:
    lines = ["GRANT SELECT ON *.* TO u", "REVOKE SELECT ON `my_shop`.* FROM u"]
    grants = Grants(lines=[*lines, "GRANT SELECT ON `my_shop`.`t` TO u"])
    assert grants.has_privilege("SELECT", QualifiedTableName("my_shop", "t"))
    assert grants.has_privilege("SELECT", QualifiedTableName("my-shop", "u"))
    assert not grants.has_privilege("SELECT", QualifiedTableName("my_shop", "u"))


@pytest.mark.parametrize(("schema", "sees_all"), [("shop", False), ("mysql", True)])
def test_partial_revoke_fails_the_check_that_all_tables_are_visible(schema: str, sees_all: bool) -> None:
    lines = ["GRANT ALL PRIVILEGES ON *.* TO u", f"REVOKE ALL PRIVILEGES ON `{schema}`.* FROM u"]
    assert (
        Grants(lines=lines).has_required_privileges(restore.INSPECTION_PRIVILEGES, SERVERS["MySQL 8 and 9"]) == sees_all
    )
    assert Grants(lines=lines).has_privilege("PROCESS")


def test_missing_privilege_error_lists_every_purpose_of_the_privilege() -> None:
    with pytest.raises(KingbusError, match="remove replication channels; to set GTIDs and workers"):
        Grants().require_privileges(
            restore.REQUIRED_RECOVERY_PRIVILEGES, SERVERS["MariaDB"], address="db", error=KingbusError
        )


@pytest.mark.parametrize(
    ("version", "name"),
    [("10.5.1", "REPLICATION CLIENT"), ("10.5.2", "SUPER"), ("10.5.8", "SUPER"), ("10.5.9", "SLAVE MONITOR")],
)
def test_the_privilege_for_replica_status_depends_on_the_mariadb_version(version: str, name: str) -> None:
    dialect = ReplicationSqlDialect.from_version_string(f"{version}-MariaDB")
    assert format_grant_clauses(SEE_REPLICATION, dialect) == [f"{name} ON *.*"]


def test_a_refusal_suggests_granting_only_the_missing_privileges() -> None:
    lines = ["GRANT RELOAD, SUPER ON *.* TO `a`@`%`", "GRANT `r`@`%` TO `a`@`%`"]
    lines.append("GRANT ALL PRIVILEGES ON `shop`.* TO `a`@`%`")
    grants, dialect = Grants(lines=lines, account="a@%"), SERVERS["MySQL 8 and 9"]
    assert grants.has_required_privileges(rights.REQUIRED_PROMOTION_PRIVILEGES, dialect)
    with pytest.raises(KingbusError, match="at db that are needed to install the semi-sync plugin") as refusal:
        grants.require_privileges(
            rights.REQUIRED_PROMOTION_PRIVILEGES + rights.INSTALL_PLUGIN_PRIVILEGES,
            dialect,
            address="db",
            error=KingbusError,
        )
    assert "= 0; GRANT INSERT ON `mysql`.`plugin` TO 'a'@'%'; SET" in refusal.value.hint


def test_mariadb_10_4_needs_super_instead_of_fine_grained_privileges() -> None:
    assert format_grant_clauses(PROMOTION_PRIVILEGES, ReplicationSqlDialect.from_version_string("10.4.34-MariaDB")) == [
        "REPLICATION CLIENT, SUPER, RELOAD ON *.*"
    ]
