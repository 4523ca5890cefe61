"""Administration by SQL on either of two nodes: what is stored, and MySQL's own refusals."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import pytest
import trio
import trio.testing

from kingbus.admin.channels.source import CHANGE_SOURCE_PATH
from kingbus.admin.service.sql import AdminSqlStatementExecutor
from kingbus.admin.users.changes import CHANGE_USERS_PATH
from kingbus.base.pb.command_pb2 import ReceiverSession, ServerConfig, SourceConfig, TlsOptions, User
from kingbus.base.security.requirement import REQUIRE_NONE, AccountTlsRequirement
from kingbus.base.security.secrets import SOURCE_PASSWORD_CIPHER_CONTEXT
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.relay.accounts.users import (
    ADMIN,
    REPLICATION,
    build_user_record,
    matches_stored_password,
    user_from_stored_record,
)
from kingbus.relay.retention.purger import ReplicaPurgeForecast
from kingbus.relay.sql.admin_statements import AccountSpecification, UserStatement, UserStatementKind
from kingbus.relay.sql.administration import SourceSettingsChange
from kingbus.relay.state.relay_state import RelayState
from kingbus.relay.state.retention import OldestBinlogNeededByReplica
from kingbus.transport.errors import PeerUnreachableError
from tests.support.admin.fakes import Pair


class Rig:
    """Two members, and administration as it is on each."""

    def __init__(self) -> None:
        self.pair = Pair()
        self.applied = 0
        self.follower = self._on("n2")
        self.leader = self._on("n1")

    def _on(self, name: str) -> AdminSqlStatementExecutor:
        member = getattr(self.pair, name)
        return AdminSqlStatementExecutor(
            operations=member.operations,
            state=lambda: member.node.state,
            own_receiver=member.receiver.status,
            own_users=list,
            users_applied=self._note,
            runner=self._run,
            cluster_users=lambda: member.node.state.users,
        )

    def _note(self) -> None:
        self.applied += 1

    @staticmethod
    async def _run(function: Callable[..., Any], *arguments: Any) -> Any:
        return function(*arguments)

    @property
    def state(self) -> RelayState:
        return self.pair.shared.state

    @property
    def source(self) -> SourceConfig:
        config = self.state.source_config
        assert config is not None
        return config

    @property
    def password(self) -> str:
        assert self.pair.secret is not None
        return self.pair.secret.open(self.source.password, SOURCE_PASSWORD_CIPHER_CONTEXT)

    async def change(self, action: UserStatementKind, *names: str, **more: Any) -> list[str]:
        passwords = more.pop("passwords", [None] * len(names))
        users = tuple(
            AccountSpecification(user=name, password=password, native=more.get("native"))
            for name, password in zip(names, passwords, strict=True)
        )
        more.pop("native", None)
        return list(await self.follower.change_users(UserStatement(action=action, users=users, **more)))


@pytest.fixture
def rig() -> Rig:
    return Rig()


async def refused(awaitable: Any) -> tuple[int, str]:
    with pytest.raises(MySQLError) as caught:
        await awaitable
    return caught.value.code, caught.value.message


FORGOTTEN = "50b5308f-e4f4-11f1-a9f2-02fc00000009"
FULL = SourceSettingsChange(host="10.0.0.1", port=3307, user="u", password="p")


async def test_change_source_updates_only_the_given_options(rig: Rig) -> None:
    """On the follower; what is not said stays, the password sealed."""
    await rig.follower.change_source(FULL)
    assert list(rig.source.addresses) == ["10.0.0.1:3307"]
    assert (rig.source.user, rig.password, rig.source.started) == ("u", "p", False)

    await rig.follower.change_source(SourceSettingsChange(password="q"))
    await rig.follower.change_source(SourceSettingsChange(port=3308))
    assert (list(rig.source.addresses), rig.password) == (["10.0.0.1:3308"], "q")
    await rig.follower.change_source(SourceSettingsChange(host="fe80::1", user="v"))
    assert (list(rig.source.addresses), rig.source.user) == (["[fe80::1]:3308"], "v")
    assert rig.password == "q"
    assert b'"q"' not in rig.source.SerializeToString()


@pytest.mark.parametrize(
    "stored",
    [
        SourceConfig(compression="zstd", mode="gtid", flavor="mysql", start_from="now"),
        SourceConfig(follow="secondary", mode="gtid", flavor="mysql", start_from="now"),
        SourceConfig(semi_sync=True, mode="position", flavor="mysql", start_from="bin.000007"),
        SourceConfig(flavor="mariadb", mode="gtid", start_from="now", connect_timeout=90),
        SourceConfig(flavor="mysql", mode="gtid", start_from="now", hosting="provider"),
    ],
)
async def test_change_source_preserves_every_omitted_setting(rig: Rig, stored: SourceConfig) -> None:
    """Each setting, those that no statement can say among them, but for the user that is said."""
    config = SourceConfig(
        addresses=["a:1", "b:2"],
        user="u",
        server_id=7,
        server_uuid=FORGOTTEN,
        tls=TlsOptions(mode="verify-ca", ca="/ca", cert="/cert", key="/key"),
    )
    config.MergeFrom(stored)
    rig.state.source_config = config
    await rig.follower.change_source(SourceSettingsChange(user="v"))
    found = SourceConfig()
    found.CopyFrom(rig.source)
    found.ClearField("password")
    config.user = "v"
    assert found == config


def test_every_source_setting_is_listed_as_preserved_by_change_source() -> None:
    """So that one that is new is not forgotten by a change of another."""
    assert set(SourceConfig.DESCRIPTOR.fields_by_name) == {
        *("addresses", "compression", "flavor", "mode", "password", "semi_sync", "server_id"),
        *("connect_timeout", "follow", "server_uuid", "start_from", "tls", "user"),
        *("channel", "started"),  # that of the operations; a started one is refused
        *("login", "aws_region"),  # kept unless a request names them
        "trial",  # added to every configuration that a trial stores
        "semi_sync_awaits_founders",  # kept until an operator sets semi-sync
        "awaits_gtids",  # kept unless a request names the mode
        "hosting",  # kept unless all addresses are new
    }


@pytest.mark.parametrize(("flavor", "mode"), [("mariadb", "gtid"), ("mysql", "position")])
async def test_reset_replica_all_keeps_the_flavor_and_mode_for_the_next_source(
    rig: Rig, flavor: str, mode: str
) -> None:
    """RESET REPLICA ALL forgets flavor and mode, of which statements cannot speak; the relay has both."""
    rig.state.source_config = SourceConfig(addresses=["a:1"], user="u", flavor=flavor, mode=mode)
    rig.state.source = ReceiverSession(flavor=flavor, mode=mode, source_uuid=FORGOTTEN)
    rig.state.names_used.add("binlog.000001", 1)
    await rig.follower.forget_source()
    await rig.follower.change_source(FULL)
    assert (rig.source.flavor, rig.source.mode) == (flavor, mode)


async def test_change_source_without_a_host_keeps_all_source_addresses(rig: Rig) -> None:
    """Another user does not forget the other candidates; another host is the only one then."""
    rig.state.source_config = SourceConfig(addresses=["a:1", "b:2"], user="u", server_id=7)
    await rig.follower.change_source(SourceSettingsChange(user="v"))
    assert list(rig.source.addresses) == ["a:1", "b:2"]
    assert rig.source.server_id == 7
    await rig.follower.change_source(SourceSettingsChange(host="c"))
    assert list(rig.source.addresses) == ["c:1"]


@pytest.mark.parametrize(
    ("stored", "change", "mode"),
    [
        ("", {}, ""),
        ("required", {}, "required"),
        ("required", {"ssl": False}, "disabled"),
        ("", {"ssl": True}, "required"),
        ("preferred", {"ssl_ca": "/ca"}, "verify-ca"),
        ("disabled", {"ssl_ca": "/ca"}, "disabled"),
        ("disabled", {"ssl": True, "ssl_ca": "/ca", "ssl_verify": True}, "verify-identity"),
        ("verify-identity", {"ssl_ca": "/other"}, "verify-identity"),
        ("verify-identity", {"ssl_verify": False, "ssl_ca": "/ca"}, "verify-ca"),
    ],
)
async def test_change_source_never_weakens_tls_implicitly(
    rig: Rig, stored: str, change: dict[str, Any], mode: str
) -> None:
    """Only SOURCE_SSL=0 switches it off, only VERIFY=0 ends the check of the name."""
    config = SourceConfig(addresses=["a:1"], user="u")
    if stored:
        config.tls.mode = stored
        config.tls.ca = "/stored" if stored.startswith("verify") else ""
    rig.state.source_config = config
    await rig.follower.change_source(SourceSettingsChange(user="v", **change))

    assert rig.source.tls.mode == mode


async def test_change_source_with_invalid_options_stores_nothing(rig: Rig) -> None:
    """The leader's words, and nothing is stored."""
    code, message = await refused(rig.follower.change_source(SourceSettingsChange(user="u")))
    assert code == 1105
    assert "mysql_addr is required" in message
    assert (await refused(rig.follower.change_source(SourceSettingsChange(port=1))))[0] == 1105
    rig.state.source_config = SourceConfig(addresses=["a:1"], user="u")
    await_refused = rig.follower.change_source(SourceSettingsChange(ssl=True, ssl_cert="/c"))
    assert "cert and key go together" in (await refused(await_refused))[1]


async def test_start_and_stop_replica_check_the_source_and_return_mysql_errors(rig: Rig) -> None:
    """Checked as the API checks it; without a source, and the second time, as MySQL says it."""
    assert (await refused(rig.follower.start_receiver()))[0] == 1200
    assert not await rig.follower.stop_receiver()
    await rig.follower.change_source(FULL)
    rig.pair.n1.receiver.refusal = "Access denied for user 'u'"
    code, message = await refused(rig.follower.start_receiver())
    assert code == 1105
    assert "Access denied for user 'u'" in message
    assert not rig.source.started

    rig.pair.n1.receiver.refusal = ""
    assert await rig.follower.start_receiver()
    assert rig.pair.n1.receiver.checked[-1] == ("10.0.0.1:3307", "p")
    assert rig.source.started
    assert not await rig.follower.start_receiver()
    assert (await refused(rig.follower.change_source(SourceSettingsChange(user="w"))))[0] == 3021
    assert (await refused(rig.follower.forget_source()))[0] == 3081
    assert await rig.follower.stop_receiver()
    assert not rig.source.started


async def test_reset_replica_all_removes_the_source_address_and_password(rig: Rig) -> None:
    """Neither address nor password is left, and it cannot be started; another may be set."""
    await rig.follower.change_source(FULL)
    await rig.follower.forget_source()
    assert not rig.source.addresses
    assert not rig.source.HasField("password")
    assert (await refused(rig.follower.start_receiver()))[0] == 1200
    await rig.follower.forget_source()
    await rig.follower.change_source(FULL)
    assert list(rig.source.addresses) == ["10.0.0.1:3307"]


async def test_a_follower_reports_the_receiver_status_of_the_leader(rig: Rig) -> None:
    """Asked on the follower; without a leader this node's own is told."""
    rig.pair.n1.receiver.now.status = "running"
    rig.pair.n1.receiver.now.seconds_behind_source = 3
    told = await rig.follower.receiver()
    assert (told.status, told.seconds_behind_source) == ("running", 3)

    def unreachable(_target: int) -> None:
        raise PeerUnreachableError("gone", was_sent=False)

    rig.pair.transport.before = unreachable
    assert (await rig.follower.receiver()).status == "stopped"


async def test_purge_is_forwarded_to_the_leader_and_an_unknown_file_gets_error_1373(rig: Rig) -> None:
    """1373 for a file that is not held."""
    rig.pair.n1.purger.held = {"binlog.000002"}
    await rig.follower.purge_binary_logs(to="binlog.000002", before=None)
    await rig.follower.purge_binary_logs(to="", before=0.0)
    assert rig.pair.n1.purger.asked == ["binlog.000002", 0.0]
    need = OldestBinlogNeededByReplica(replica="3e11", index=1, seen_seconds_ago=60, host="db7")
    rig.pair.n1.purger.lost = [
        ReplicaPurgeForecast(retention_need=need, bytes_until_file_purged=9, seconds_until_file_purged=None)
    ]
    ((_, note),) = await rig.follower.purge_binary_logs(to="binlog.000002", before=None)
    assert note == "after this purge, replica db7 3e11 needs purged files and is cut off from replication"
    assert (await refused(rig.follower.purge_binary_logs(to="x", before=None)))[0] == 1373


async def test_create_user_grant_revoke_and_password_changes_are_replicated(rig: Rig) -> None:
    """In the log, for all members, with verifiers instead of passwords."""
    await rig.change("create", "a", "b", passwords=["x", "y"])
    await rig.change("grant", "a", rights=frozenset({REPLICATION, ADMIN}))
    await rig.change("revoke", "a", rights=frozenset({ADMIN}))
    await rig.change("password", "b", passwords=["old"], native=False)
    await rig.change("password", "b", passwords=["z"])
    users = rig.state.users

    assert {name: list(user.rights) for name, user in users.items()} == {"a": [REPLICATION], "b": []}
    assert matches_stored_password(users["a"], "x")
    assert matches_stored_password(users["b"], "z")
    assert users["a"].native_verifier
    assert not users["b"].native_verifier
    assert rig.applied == 5
    assert {user.name for user in rig.leader.users()} == {"a", "b"}
    await rig.change("drop", "a")
    assert set(rig.state.users) == {"b"}


@pytest.mark.parametrize(
    ("action", "names", "code"),
    [
        ("create", ["a"], 1396),
        ("create", ["new", "a"], 1396),
        ("create", ["listener"], 1396),
        ("password", ["nobody"], 1396),
        ("drop", ["a", "nobody"], 1396),
        ("grant", ["nobody"], 1410),
        ("revoke", ["nobody"], 1141),
        ("drop", ["listener"], 1105),
        ("grant", ["listener"], 1105),
    ],
)
async def test_refused_user_statements_return_mysql_error_codes_and_change_nothing(
    rig: Rig, action: UserStatementKind, names: list[str], code: int
) -> None:
    """As MySQL numbers them, and nothing of the order is done."""
    await rig.change("create", "a", passwords=["x"])
    rig.state.servers[1] = ServerConfig(member_id=1, users=[User(name="listener")])
    before = dict(rig.state.users)
    passwords = ["x"] * len(names)
    found, _ = await refused(rig.change(action, *names, passwords=passwords))

    assert found == code
    assert rig.state.users == before


async def test_accounts_with_the_same_name_and_different_hosts_are_separate(rig: Rig) -> None:
    """Each host is a user of its own; one without a host is what earlier versions stored."""
    order = {"rights": frozenset({REPLICATION})}
    here, anywhere = (AccountSpecification(user="a", password="x", host=host) for host in ("10.1.%", "%"))
    ssl = AccountTlsRequirement(kind="ANY")
    for user in (here, anywhere):
        made = UserStatement(action="create", users=(user,), require=ssl if user is here else None)
        await rig.follower.change_users(made)
        assert (await refused(rig.follower.change_users(made)))[0] == 1396
    assert rig.state.users.keys() == {"a", "a\x0010.1.%"}
    assert rig.state.users["a"].host == ""

    await rig.follower.change_users(UserStatement(action="grant", users=(here,), **order))
    assert list(rig.state.users["a"].rights) == []
    again = UserStatement(action="revoke", users=(here, anywhere), **order)
    assert await rig.follower.change_users(again) == ["a"]
    password = rig.state.users["a\x0010.1.%"].sha2_verifier
    free = replace(here, password=None)
    await rig.follower.change_users(UserStatement(action="password", users=(free,), require=REQUIRE_NONE))
    found = user_from_stored_record(rig.state.users["a\x0010.1.%"])
    assert (found.require, found.password_verifier.encoded_scrypt_hash) == (REQUIRE_NONE, password)
    code, message = await refused(
        rig.follower.change_users(UserStatement(action="drop", users=(replace(here, host="10.2.%"), anywhere)))
    )
    assert (code, "'a'@'10.2.%'" in message) == (1396, True)
    await rig.follower.change_users(UserStatement(action="drop", users=(here,)))
    assert rig.state.users.keys() == {"a"}


async def test_channel_bound_admin_can_change_users_of_that_channel(rig: Rig) -> None:
    """Whom it creates is bound as well; all others are nobody to it."""
    await rig.change("create", "free", passwords=["x"])
    await rig.change("create", "bound", passwords=["x"], within=1)
    assert rig.state.users["bound"].channel == 1
    await rig.change("grant", "bound", rights=frozenset({ADMIN}), within=1)
    rig.state.servers[1] = ServerConfig(member_id=1, users=[User(name="listener")])
    for name in ("free", "listener"):
        for action, code in (("drop", 1396), ("password", 1396), ("grant", 1410)):
            changed = rig.change(action, name, passwords=["y"], within=1)
            assert (await refused(changed))[0] == code
        # Otherwise the one with that name could not log in from there any more.
        here = AccountSpecification(user=name, password="y", host="10.1.0.7")
        made = UserStatement(action="create", users=(here,), within=1)
        assert (await refused(rig.follower.change_users(made)))[0] == 1396
    assert matches_stored_password(rig.state.users["free"], "x")


async def test_drop_user_removes_a_former_listener_user_from_all_listeners(rig: Rig) -> None:
    """At every listener, with all others of the statement or none; the present one stays."""
    earlier, operator = User(name="replica"), User(name="operator")
    for member in (rig.pair.n1, rig.pair.n2):
        number = member.node.id
        rig.state.servers[number] = ServerConfig(member_id=number, users=[operator, earlier])
    removed = rig.state.servers[99] = ServerConfig(member_id=99, users=[earlier])
    await rig.change("create", "a", "b", passwords=["x", "y"])

    assert (await refused(rig.change("drop", "replica", "nobody")))[0] == 1396
    code, message = await refused(rig.change("drop", "operator", "replica"))
    assert code == 1105
    assert "started with user operator" in message
    assert len(rig.state.servers[rig.pair.n1.node.id].users) == 2
    await rig.change("drop", "replica", "a")
    assert rig.state.servers.pop(99) == removed
    assert [list(server.users) for server in rig.state.servers.values()] == [[operator]] * 2
    assert set(rig.state.users) == {"b"}


async def test_listener_user_supports_dual_passwords_on_all_listeners(rig: Rig) -> None:
    """At every listener; a repeated statement keeps the same two, and its rights stay."""
    members = [member.node.id for member in (rig.pair.n1, rig.pair.n2)]
    for number in members:
        user = build_user_record("replica", "one")
        rig.state.servers[number] = ServerConfig(member_id=number, users=[user])
    await rig.change("create", "a", passwords=["x"])

    def valid(number: int) -> list[str]:
        (user,) = rig.state.servers[number].users
        assert list(user.rights) == [REPLICATION]
        both = [user, user.retained] if user.HasField("retained") else [user]
        return [each for each in ("one", "two") if any(matches_stored_password(one, each) for one in both)]

    async def alter(**how: Any) -> None:
        user = AccountSpecification(user="replica", **how)
        await rig.follower.change_users(UserStatement(action="password", users=(user,)))

    assert (await refused(rig.change("password", "replica", "nobody", passwords="yz")))[0] == 1396
    assert [valid(number) for number in members] == [["one"]] * 2
    for _ in range(2):
        await alter(password="two", retain=True)
        assert [valid(number) for number in members] == [["one", "two"]] * 2
    await alter(discard=True)
    assert [valid(number) for number in members] == [["two"]] * 2
    await rig.change("password", "replica", "a", passwords=["one", "y"])
    assert [valid(number) for number in members] == [["one"]] * 2
    assert matches_stored_password(rig.state.users["a"], "y")


async def test_passwords_are_hashed_one_at_a_time(rig: Rig) -> None:
    """However many connections want it, the threads stay with those that read."""
    at_once: list[int] = []
    running = 0

    async def slowly(function: Callable[..., Any], *arguments: Any) -> Any:
        nonlocal running
        running += 1
        at_once.append(running)
        await trio.testing.wait_all_tasks_blocked()
        running -= 1
        return function(*arguments)

    rig.follower.runner = slowly
    async with trio.open_nursery() as nursery:
        for name in ("a", "b", "c"):
            order = UserStatement(action="create", users=(AccountSpecification(user=name, password="x"),))
            nursery.start_soon(rig.follower.change_users, order)
    assert at_once == [1, 1, 1]
    assert set(rig.state.users) == {"a", "b", "c"}


async def test_new_user_gets_a_caching_sha2_digest(rig: Rig) -> None:
    """Then it needs no full login first."""
    await rig.change("create", "ann", passwords=["long-enough-7"])
    assert user_from_stored_record(rig.state.users["ann"]).sha2_fast_auth_digest is not None


async def test_if_exists_and_if_not_exists_skip_users_and_report_the_skipped_names(rig: Rig) -> None:
    """IF EXISTS and IF NOT EXISTS do the rest, and name who was left out."""
    await rig.change("create", "a", passwords=["x"])
    left_out = await rig.change("create", "a", "b", passwords=["y", "z"], lenient=True)
    assert left_out == ["a"]
    assert matches_stored_password(rig.state.users["a"], "x")
    assert await rig.change("drop", "a", "c", lenient=True) == ["c"]
    assert set(rig.state.users) == {"b"}
    index = rig.pair.shared.index
    assert await rig.change("drop", "c", lenient=True) == ["c"]
    assert rig.pair.shared.index == index, "nothing to propose"


@pytest.mark.parametrize("password", ["", None, "x" * 257, "a\0b"])
async def test_invalid_passwords_are_refused(rig: Rig, password: str | None) -> None:
    """1819, before anything is sent; a user without a password would let anybody in."""
    code, _ = await refused(rig.change("create", "a", passwords=[password]))
    assert code == 1819
    assert rig.pair.transport.calls == 0


async def test_a_user_statement_retried_after_a_lost_reply_succeeds(rig: Rig) -> None:
    """The leader's answer is lost once: the repeat finds it done, and that is success."""
    to_lose = 1

    def lose(_target: int) -> None:
        nonlocal to_lose
        to_lose -= 1
        if to_lose >= 0:
            raise PeerUnreachableError("gone", was_sent=True)

    rig.pair.transport.after = lose
    await rig.change("create", "a", passwords=["x"])
    assert set(rig.state.users) == {"a"}
    to_lose = 1
    await rig.change("drop", "a")
    assert rig.state.users == {}
    await rig.change("create", "a", passwords=["x"])
    to_lose = 1
    code, _ = await refused(rig.change("drop", "a", "nobody"))
    assert code == 1396
    assert set(rig.state.users) == {"a"}, "both attempts were refused"


@pytest.mark.parametrize("lost", [False, True])
async def test_statements_fail_with_error_1105_if_the_leader_is_too_old(rig: Rig, lost: bool) -> None:
    """It knows no users and no orders of SQL: that is said, and is not taken for a user that is not there, nor for one
    that is dropped by now.
    """
    await rig.change("create", "ann", passwords=["long-enough-7"])
    for path in (CHANGE_USERS_PATH, CHANGE_SOURCE_PATH):
        rig.pair.n1.operations.forwarding.known.pop(("PUT", path))
    orders = [
        lambda: rig.change("create", "bea", passwords=["x"]),
        lambda: rig.change("grant", "ann", rights=frozenset({ADMIN})),
        lambda: rig.change("drop", "ann"),
        lambda: rig.follower.change_source(FULL),
    ]
    for order in orders:
        answers = iter([lost])

        def lose(_target: int, answers: Iterator[bool] = answers) -> None:
            if next(answers, False):
                raise PeerUnreachableError("gone", was_sent=True)

        rig.pair.transport.after = lose
        code, message = await refused(order())
        assert code == 1105
        assert "later version of kingbus than the leader runs" in message
    assert set(rig.state.users) == {"ann"}
