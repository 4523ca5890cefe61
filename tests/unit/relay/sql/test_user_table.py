"""What is shown of users. The texts are MySQL 9's own."""

from dataclasses import replace

from kingbus.base.security.requirement import AccountTlsRequirement
from kingbus.relay.accounts.users import ADMIN, OPERATE, REPLICATION, RIGHT_MONITOR
from tests.support.replicas.served_properties import MemorySource, listed
from tests.support.sql.sessions import ask, error, session

USERS = [
    listed("a", {REPLICATION, OPERATE}, "10.1.%", require=AccountTlsRequirement(kind="ANY")),
    listed("a", {RIGHT_MONITOR}, channel=1),
    listed("root", {ADMIN}),
]


def source() -> MemorySource:
    found = MemorySource()
    found.administration.others = USERS
    return found


async def test_mysql_user_lists_accounts_without_password_hashes() -> None:
    """With any columns and conditions; never what is stored of a password."""
    on = session(source(), ADMIN)
    assert await ask("SELECT user, host FROM mysql.user", on) == [["a", "10.1.%"], ["a", "%"], ["root", "%"]]
    asked = "SELECT Host, ssl_type, Repl_slave_priv, Super_priv, plugin FROM mysql.user"
    plugin = "caching_sha2_password"
    assert await ask(f"{asked} WHERE User = 'a' ORDER BY Host", on) == [
        ["%", "", "N", "N", plugin],
        ["10.1.%", "ANY", "Y", "N", plugin],
    ]
    assert await ask("SELECT authentication_string FROM mysql.user LIMIT 1", on) == [["<secret>"]]
    assert await error("SELECT user FROM mysql.user", session(source(), REPLICATION)) == 1142
    assert await error("SELECT * FROM mysql.db", on) == 1235


async def test_channel_restricted_account_sees_only_users_of_its_channel() -> None:
    """The others do not exist for them."""
    on = replace(session(source(), ADMIN), restricted_to_channel_id=1)
    assert await ask("SELECT user, host FROM mysql.user", on) == [["a", "%"]]
    assert await error("SHOW GRANTS FOR root", on) == 1141
    assert await error("SHOW CREATE USER root", on) == 1396


async def test_show_grants_and_show_create_user_describe_a_single_account() -> None:
    """Privileges that MySQL calls dynamic are granted by themselves."""
    on = session(source(), ADMIN)
    assert await ask("SHOW GRANTS FOR a@'10.1.%'", on) == [
        ["GRANT PROCESS, REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO `a`@`10.1.%`"],
        ["GRANT BINLOG_ADMIN,CONNECTION_ADMIN,REPLICATION_SLAVE_ADMIN ON *.* TO `a`@`10.1.%`"],
    ]
    assert await error("SHOW GRANTS FOR a@'10.2.%'", on) == 1141
    assert await ask("SHOW CREATE USER a@'10.1.%'", on) == [
        [
            (
                "CREATE USER `a`@`10.1.%` IDENTIFIED WITH 'caching_sha2_password' AS <secret> "
                "REQUIRE SSL PASSWORD EXPIRE DEFAULT ACCOUNT UNLOCK PASSWORD HISTORY DEFAULT "
                "PASSWORD REUSE INTERVAL DEFAULT PASSWORD REQUIRE CURRENT DEFAULT"
            )
        ]
    ]
    own = replace(session(source(), ""), account_host="10.%")
    assert await ask("SELECT CURRENT_USER()", own) == [["repl@10.%"]]
    assert await ask("SHOW GRANTS", own) == [["GRANT USAGE ON *.* TO `repl`@`10.%`"]]
    assert "REQUIRE NONE" in str(await ask("SHOW CREATE USER repl@'10.%'", own))
    assert await error("SHOW CREATE USER repl", own) == 1227
