"""What administrators ask of a relay: who may, what it becomes, and how it is refused."""

import pytest

from kingbus.mysql.protocol.errors import MySQLError, access_denied_error
from kingbus.relay.accounts.users import (
    ADMIN,
    OPERATE,
    REPLICATION,
    RIGHT_MONITOR,
    RIGHT_PROCESS,
    RIGHTS_BY_MYSQL_PRIVILEGE,
    privileges_from_rights,
    rights_from_privileges,
)
from kingbus.relay.sql.admin_statements import AccountSpecification, UserStatement
from kingbus.relay.sql.administration import SourceSettingsChange
from kingbus.relay.sql.queries import execute_sql_statement
from kingbus.relay.sql.replica_status import ReplicaStatusValues
from kingbus.relay.sql.session import Session
from tests.support.replicas.served_properties import MemoryAdministration, MemoryConnections, MemorySource, listed
from tests.support.sql.sessions import ask, error, process, session


def administrator() -> tuple[Session, MemorySource]:
    source = MemorySource()
    return session(source, rights="admin"), source


CHANGES = [
    "CHANGE REPLICATION SOURCE TO SOURCE_HOST='h'",
    "CHANGE MASTER TO MASTER_HOST='h'",
    "START REPLICA",
    "STOP SLAVE",
    "RESET REPLICA ALL",
    "FLUSH BINARY LOGS",
    "CREATE USER x IDENTIFIED BY 'y'",
    "ALTER USER x IDENTIFIED BY 'y'",
    "DROP USER x",
    "GRANT SUPER ON *.* TO repl",
    "REVOKE SUPER ON *.* FROM x",
    "RESET MASTER",
    "PURGE BINARY LOGS TO 'binlog.000003'",
]


@pytest.mark.parametrize("sql", CHANGES)
@pytest.mark.parametrize("rights", ["", "replication", "replication monitor process"])
async def test_admin_statements_require_an_administrator(sql: str, rights: str) -> None:
    """Everybody else is told which privilege is missing, and nothing happens."""
    source = MemorySource()

    assert await error(sql, session(source, rights)) == 1227
    assert source.administration.asked == []
    assert not source.administration.is_started
    assert source.administration.purges == []


@pytest.mark.parametrize("sql", CHANGES)
async def test_operate_role_can_control_replication_and_purge_but_not_manage_users(sql: str) -> None:
    """The receiver and the files, but neither users nor what would end the log."""
    on = session(MemorySource(), rights="operate")
    source = {"CHANGE", "START", "STOP", "FLUSH", "PURGE"}

    if sql.split(maxsplit=1)[0] in source or sql == "RESET REPLICA ALL":
        assert await ask(sql, on) is None
    else:
        assert await error(sql, on) == 1227
    assert await ask("SHOW BINARY LOGS", on) is not None


async def test_the_number_of_users_changed_by_one_statement_is_limited() -> None:
    """Each password is work: one's own is changed once, and an administrator changes a hundred."""
    on, source = administrator()
    users = [f"u{number} IDENTIFIED BY 'x'" for number in range(101)]

    assert await error(f"CREATE USER {', '.join(users)}", on) == 1235
    assert await ask(f"CREATE USER {', '.join(users[:100])}", on) is None
    assert len(source.administration.asked) == 1
    plain = session(source, rights="replication")
    one = f"{plain.user} IDENTIFIED BY 'x'"
    assert await error(f"ALTER USER {one}, {one}", plain) == 1227
    assert await ask(f"ALTER USER {one}", plain) is None
    assert len(source.administration.asked) == 2


async def test_change_replication_source_sets_only_the_given_options() -> None:
    """What is said of it and nothing else; the rest is noted or refused, never taken in silence."""
    on, source = administrator()
    await ask(
        "CHANGE REPLICATION SOURCE TO SOURCE_HOST='10.0.0.1', SOURCE_PORT=3307, SOURCE_USER='u', "
        "SOURCE_PASSWORD='p', SOURCE_SSL=1, SOURCE_SSL_CA='/ca.pem', "
        "SOURCE_SSL_VERIFY_SERVER_CERT=0, SOURCE_AUTO_POSITION=1, SOURCE_CONNECT_RETRY=10",
        on,
    )
    await ask("CHANGE MASTER TO MASTER_PASSWORD='q'", on)

    assert source.administration.asked == [
        SourceSettingsChange(
            host="10.0.0.1", port=3307, user="u", password="p", ssl=True, ssl_ca="/ca.pem", ssl_verify=False
        ),
        SourceSettingsChange(password="q"),
    ]
    assert "q" not in repr(source.administration.asked[1])


async def test_an_option_without_effect_produces_a_note() -> None:
    """SHOW WARNINGS tells it once, and another statement ends it."""
    on, _ = administrator()
    await ask("CHANGE MASTER TO MASTER_HOST='h', MASTER_CONNECT_RETRY=10", on)

    notes = await ask("SHOW WARNINGS", on)
    assert [note[:2] for note in notes or []] == [["Note", 1105]]
    assert "SOURCE_CONNECT_RETRY" in str(notes)
    assert await ask("SHOW WARNINGS", on) == notes
    assert await ask("SHOW WARNINGS LIMIT 0", on) == []
    await ask("FLUSH BINARY LOGS", on)
    assert "FLUSH BINARY LOGS" in str(await ask("SHOW WARNINGS", on))
    await ask("SELECT 1", on)
    assert await ask("SHOW WARNINGS", on) == []


@pytest.mark.parametrize(
    ("option", "code"),
    [
        ("SOURCE_HOST=''", 1210),
        ("SOURCE_HOST='a b'", 1210),
        ("SOURCE_HOST=3", 1210),
        ("SOURCE_PORT=0", 1210),
        ("SOURCE_PORT=65536", 1210),
        ("SOURCE_PORT='3306'", 1210),
        ("SOURCE_SSL=2", 1210),
        ("SOURCE_AUTO_POSITION=0", 1235),
        ("SOURCE_LOG_FILE='binlog.000001'", 1235),
        ("SOURCE_LOG_POS=4", 1235),
        ("SOURCE_DELAY=60", 1235),
        ("IGNORE_SERVER_IDS=(1)", 1235),
        ("SOURCE_SSL_CRL='x'", 1235),
    ],
)
async def test_options_that_a_relay_cannot_support_are_refused(option: str, code: int) -> None:
    """One clear error, and nothing is set."""
    on, source = administrator()

    assert await error(f"CHANGE REPLICATION SOURCE TO SOURCE_USER='u', {option}", on) == code
    assert source.administration.asked == []


async def test_start_and_stop_replica_control_the_receiver() -> None:
    """Started and stopped; the second time is noted as MySQL does; other channels are not there."""
    on, source = administrator()
    await ask("START REPLICA", on)
    assert source.administration.is_started
    assert await error("CHANGE REPLICATION SOURCE TO SOURCE_HOST='h'", on) == 3021
    await ask("START SLAVE IO_THREAD", on)
    assert [note[1] for note in await ask("SHOW WARNINGS", on) or []] == [3083]
    await ask("STOP REPLICA", on)
    assert not source.administration.is_started
    await ask("STOP REPLICA", on)
    assert [note[1] for note in await ask("SHOW WARNINGS", on) or []] == [3084]
    for sql in ("START REPLICA", "RESET REPLICA ALL", "SHOW REPLICA STATUS"):
        assert await error(f"{sql} FOR CHANNEL 'x'", on) == 3074
    assert await error("RESET REPLICA", on) == 1235
    await ask("RESET REPLICA ALL", on)
    assert source.administration.asked == ["forget"]


async def test_create_grant_revoke_and_drop_user_each_issue_one_user_change() -> None:
    """Each statement is one order; CURRENT_USER is who asks."""
    on, source = administrator()
    await ask("CREATE USER IF NOT EXISTS a IDENTIFIED BY 'x'", on)
    await ask("GRANT REPLICATION SLAVE, SELECT ON *.* TO a, CURRENT_USER", on)
    await ask("REVOKE ALL ON *.* FROM a", on)
    await ask("DROP USER a", on)

    assert source.administration.asked == [
        UserStatement(action="create", users=(AccountSpecification(user="a", password="x"),), lenient=True),
        UserStatement(
            action="grant",
            users=(AccountSpecification(user="a"), AccountSpecification(user="repl")),
            rights=frozenset({REPLICATION}),
        ),
        UserStatement(
            action="revoke", users=(AccountSpecification(user="a"),), rights=RIGHTS_BY_MYSQL_PRIVILEGE["ALL"]
        ),
        UserStatement(action="drop", users=(AccountSpecification(user="a"),)),
    ]
    source.administration.left_out = ["a"]
    await ask("CREATE USER IF NOT EXISTS a IDENTIFIED BY 'x'", on)
    assert "'a'@'%'" in str(await ask("SHOW WARNINGS", on))


async def test_revoke_without_effect_produces_a_note() -> None:
    """And one after which the user can do the same, because another privilege includes it."""
    on, source = administrator()
    source.administration.others = [listed("a", {ADMIN}, "10.%"), listed("a", {ADMIN})]
    source.administration.left_out = ["a\x0010.%"]
    await ask("REVOKE BINLOG_ADMIN ON *.* FROM a@'10.%'", on)
    assert [note[2] for note in await ask("SHOW WARNINGS", on) or []] == [
        "REVOKE changes nothing: 'a'@'10.%' has none of these privileges",
        "after the REVOKE, 'a'@'10.%' still has this right through SUPER",
    ]


async def test_password_longer_than_32_characters_is_accepted_with_a_note() -> None:
    """The user is made all the same: other clients take longer ones."""
    on, source = administrator()
    short, long = "x" * 32, "x" * 33
    await ask(f"CREATE USER a IDENTIFIED BY '{short}', b IDENTIFIED BY '{long}'", on)
    (note,) = await ask("SHOW WARNINGS", on) or []
    assert "password of b is longer than 32" in str(note)
    assert len(source.administration.asked) == 1


async def test_unprivileged_user_can_change_only_its_own_password() -> None:
    """Without any right, by each spelling; another's needs the right."""
    source = MemorySource()
    on = session(source, rights="")
    for sql in ("SET PASSWORD = 'x'", "ALTER USER CURRENT_USER IDENTIFIED BY 'x'"):
        await ask(sql, on)
    await ask("SET PASSWORD FOR repl = 'x'", on)

    assert (
        source.administration.asked
        == [UserStatement(action="password", users=(AccountSpecification(user="repl", password="x"),))] * 3
    )
    assert await error("ALTER USER repl IDENTIFIED BY 'x', a IDENTIFIED BY 'y'", on) == 1227
    for more in ("REQUIRE NONE", "RETAIN CURRENT PASSWORD"):
        assert await error(f"ALTER USER repl IDENTIFIED BY 'x' {more}", on) == 1227
    for alone in ("REQUIRE NONE", "DISCARD OLD PASSWORD"):
        assert await error(f"ALTER USER CURRENT_USER {alone}", on) == 1227


async def test_a_lagging_member_rechecks_the_login_before_any_change() -> None:
    """The login is checked again once the member knows the present ones."""
    on, source = administrator()

    def refuse() -> None:
        raise access_denied_error("eve", "10.0.0.1", using_password=True)

    on.revalidate_login = refuse
    for sql in CHANGES:
        if sql not in {"FLUSH BINARY LOGS", "RESET MASTER"}:  # which change nothing
            assert await error(sql, on) == 1045, sql
    assert (source.administration.asked, source.administration.purges) == ([], [])


async def test_only_administrators_see_the_grants_of_other_users() -> None:
    """For administrators; 1141 for nobody; a backtick in a name cannot end it."""
    on, source = administrator()
    source.administration.known = {"a`b": {RIGHT_MONITOR}, "c": set()}

    assert await ask("SHOW GRANTS FOR 'a`b'@'%'", on) == [["GRANT REPLICATION CLIENT ON *.* TO `a``b`@`%`"]]
    assert await ask("SHOW GRANTS FOR c", on) == [["GRANT USAGE ON *.* TO `c`@`%`"]]
    assert await error("SHOW GRANTS FOR d", on) == 1141
    assert await error("SHOW GRANTS FOR c", session(source)) == 1227
    own = await ask("SHOW GRANTS", session(source))
    assert own
    assert await ask("SHOW GRANTS FOR repl", session(source)) == own


async def test_administrators_see_all_users_and_other_users_see_only_themselves() -> None:
    """For administrators; others see themselves."""
    on, source = administrator()
    source.administration.known = {"a": {RIGHT_MONITOR}, "c": set()}
    users = "SELECT grantee, privilege_type FROM information_schema.user_privileges"

    assert await ask(users, on) == [["'a'@'%'", "REPLICATION CLIENT"], ["'c'@'%'", "USAGE"]]
    assert await ask(users, session(source, RIGHT_MONITOR)) == [["'repl'@'%'", "REPLICATION CLIENT"]]


async def test_replication_client_and_process_privileges_allow_their_show_statements() -> None:
    """REPLICATION CLIENT shows the log and the receiver, PROCESS everybody's connections."""
    connections = MemoryConnections(open=[process(1, "repl"), process(2, "other")])
    monitor, watcher = session(rights=RIGHT_MONITOR), session(rights=RIGHT_PROCESS)

    assert await ask("SHOW BINARY LOGS", monitor)
    assert await ask("SHOW REPLICA STATUS", monitor) == []
    assert await error("SHOW BINARY LOGS", watcher) == 1227
    assert len(await ask("SHOW PROCESSLIST", monitor, connections) or []) == 1
    assert len(await ask("SHOW PROCESSLIST", watcher, connections) or []) == 2
    assert await error("KILL 2", watcher, connections) == 1095


def test_replaying_show_grants_output_gives_the_same_rights() -> None:
    """SHOW GRANTS of any rights, granted again, gives these rights and what they imply."""
    for rights in ({ADMIN}, {OPERATE}, {REPLICATION}, {RIGHT_MONITOR}, {RIGHT_PROCESS}, {ADMIN, RIGHT_MONITOR}, set()):
        again = rights_from_privileges(privileges_from_rights(rights))
        assert rights <= again
        assert privileges_from_rights(again) == privileges_from_rights(rights)


@pytest.mark.parametrize(
    "manual",
    [
        "SELECT, RELOAD, SHOW DATABASES, REPLICATION SLAVE, REPLICATION CLIENT, LOCK TABLES",
        "SELECT, REPLICATION SLAVE, REPLICATION CLIENT",
        "PROCESS, REPLICATION CLIENT, SELECT",
    ],
)
def test_privileges_commonly_granted_to_tools_do_not_confer_admin_rights(manual: str) -> None:
    """The grants in the manuals of CDC clients and exporters are taken, and give no more."""
    rights = rights_from_privileges(manual.split(", "))
    assert ADMIN not in rights
    assert (REPLICATION in rights) == ("SLAVE" in manual)


def test_grant_all_gives_every_relay_permission() -> None:
    """And ALL is all of them."""
    every = frozenset().union(*RIGHTS_BY_MYSQL_PRIVILEGE.values())
    assert every == RIGHTS_BY_MYSQL_PRIVILEGE["ALL"] == {REPLICATION, ADMIN, OPERATE, RIGHT_MONITOR, RIGHT_PROCESS}


async def test_no_error_reveals_a_password() -> None:
    """Whatever is wrong with the rest of the statement."""
    on, _ = administrator()
    for sql in (
        "CHANGE REPLICATION SOURCE TO SOURCE_PASSWORD='hunter2', SOURCE_DELAY=3",
        "CHANGE REPLICATION SOURCE TO SOURCE_PASSWORD='hunter2', SOURCE_PORT='x'",
        "CREATE USER a IDENTIFIED BY 'hunter2' ACCOUNT LOCK",
    ):
        with pytest.raises(MySQLError) as caught:
            await execute_sql_statement(sql, session=on, connections=MemoryConnections())
        assert "hunter2" not in str(caught.value)


async def test_a_statement_for_one_channel_affects_no_other_channel() -> None:
    """Whatever the case of the name; START, STOP, RESET and CHANGE leave the default one alone."""
    on, source = administrator()
    named = source.administration.named["orders"] = MemoryAdministration()
    await ask("CHANGE REPLICATION SOURCE TO SOURCE_HOST='h' FOR CHANNEL 'orders'", on)
    await ask("START REPLICA FOR CHANNEL 'Orders'", on)
    assert (named.is_started, source.administration.is_started) == (True, False)
    await ask("START REPLICA FOR CHANNEL 'orders'", on)
    (note,) = await ask("SHOW WARNINGS", on) or []
    assert "channel 'orders'" in str(note[2])
    await ask("STOP REPLICA FOR CHANNEL 'orders'", on)
    await ask("RESET REPLICA ALL FOR CHANNEL 'orders'", on)
    assert len(named.asked) == 2
    assert source.administration.asked == []


async def test_show_replica_status_lists_all_channels_or_the_named_channel() -> None:
    """A row for each with a source, or the one that is named; an unknown one is an error."""
    on, source = administrator()
    facts = {"state": "running", "port": 3306, "user": "u"}
    source.source = ReplicaStatusValues(host="one", **facts)  # type: ignore[arg-type]
    two = ReplicaStatusValues(host="two", channel="orders", **facts)  # type: ignore[arg-type]
    source.named = {"orders": MemorySource(source=two), "empty": MemorySource()}
    rows = await ask("SHOW REPLICA STATUS", on) or []
    assert [row[1] for row in rows] == ["one", "two"]
    assert [row.count("orders") for row in rows] == [0, 1]
    (row,) = await ask("SHOW REPLICA STATUS FOR CHANNEL 'ORDERS'", on) or []
    assert row[1] == "two"
    assert await ask("SHOW REPLICA STATUS FOR CHANNEL 'empty'", on) == []
    assert await error("SHOW REPLICA STATUS FOR CHANNEL 'x'", on) == 3074
