"""Which differences between two servers' accounts are gaps."""

import pytest

from kingbus.failover.app_accounts.comparison import (
    NATIVE_PLUGIN,
    PUBLIC,
    Account,
    Method,
    Name,
    Privilege,
    ServerAccounts,
    find_gaps,
    summarize,
)

APP = Name("app", "%")
SALTED = "caching_sha2_password"


def describe(primary: dict[Name, Account], replica: dict[Name, Account]) -> str:
    known = frozenset({"SELECT", "REPLICATION SLAVE"})
    both = (ServerAccounts(accounts=each, known_privileges=known, hostname="db1") for each in (primary, replica))
    return summarize(find_gaps(*both, ignored_users=["dba"]))


def holding(name: str, target: str = "*.*") -> Account:
    return Account(privileges={Privilege(target, name)})


def test_ordinary_differences_are_no_gaps() -> None:
    names = "root@localhost root@db1 @db1 debian-sys-maint@localhost dba@% kingbus_guard@% kingbus_relay_temp@%"
    primary = {Name(*each.split("@")): holding("SELECT") for each in names.split()}
    primary |= {Name("repl", "%"): holding("REPLICATION SLAVE"), PUBLIC: holding("SELECT", "`test`.*")}
    assert not describe(
        primary | {APP: holding("SET_USER_ID")}, {APP: holding("SELECT"), Name("report", "%"): Account()}
    )


def test_remote_root_may_be_an_application() -> None:
    assert describe({Name("root", "%"): Account()}, {}) == "'root'@'%' is missing"


@pytest.mark.parametrize(
    ("wanted", "present", "said"),
    [
        ((NATIVE_PLUGIN, "*A"), (NATIVE_PLUGIN, "*B"), "has another password"),
        ((SALTED, "$A"), (SALTED, ""), "has another password"),
        ((SALTED, ""), ("auth_socket", ""), "has another password"),
        ((SALTED, "$A"), (SALTED, "$B"), "has a password that was set separately, and cannot be compared"),
        ((SALTED, ""), (NATIVE_PLUGIN, ""), ""),
    ],
)
def test_passwords_are_judged_without_showing_a_hash(
    wanted: tuple[str, str], present: tuple[str, str], said: str
) -> None:
    both = ({APP: Account(methods=(Method(*each),))} for each in (wanted, present))
    assert describe(*both).removeprefix(f"{APP} ") == said


def test_partial_revoke_at_the_replica_is_a_gap() -> None:
    present = holding("SELECT")
    present.revoked.add(Privilege("`shop`.*", "SELECT"))
    assert describe({APP: holding("SELECT")}, {APP: present}) == "'app'@'%' lacks SELECT ON `shop`.*"


def test_many_odd_names_give_one_short_line() -> None:
    said = describe({Name(f"\x1b[2J\n{number}", "%"): Account() for number in range(500)}, {})
    assert said.isprintable()
    assert said.endswith(" and 490 more")


@pytest.mark.parametrize("plugin", [NATIVE_PLUGIN, "mysql_no_login"])
def test_a_login_that_the_primary_refuses_replaces_none(plugin: str) -> None:
    active = frozenset({SALTED, "mysql_no_login"})
    accounts = ({APP: Account(methods=(Method(each, "A"),))} for each in (plugin, SALTED))
    assert not find_gaps(*(ServerAccounts(accounts=e, known_privileges=active, login_plugins=active) for e in accounts))
