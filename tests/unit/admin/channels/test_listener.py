"""The listener follows what is stored, and nothing listens that is not."""

from collections.abc import Callable

import pytest

from kingbus.admin.api.errors import ConflictError, UnavailableError
from kingbus.admin.channels.listener import RETAINED_LISTENER_ACCOUNTS_MAX, ReplicaPortController
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.pb.command_pb2 import ServerConfig, User
from kingbus.relay.accounts.users import ADMIN, REPLICATION, RelayUserAccount, build_user_record
from kingbus.relay.state.relay_state import RelayState

ME = 7
HERE = "127.0.0.1:3390"
THERE = "127.0.0.1:3391"


class TakenError(KingbusError):
    """As the binlog server's."""


class Server:
    """Binds in thought."""

    def __init__(self) -> None:
        self.address: Address | None = None
        self.users: list[RelayUserAccount] = []
        self.taken: set[str] = set()
        self.users_at_opening: list[list[str]] = []

    @property
    def is_running(self) -> bool:
        return self.address is not None

    async def start(self, address: Address) -> Address:
        if str(address) in self.taken:
            raise TakenError(f"listen on {address}: address already in use")
        if self.address != address:
            self.users_at_opening.append([user.name for user in self.users])
        self.address = address
        return address

    async def stop(self) -> None:
        self.address = None

    def set_users(self, users: list[RelayUserAccount]) -> None:
        self.users = users

    def replicas(self) -> list[object]:
        return []


class Rig:
    def __init__(self) -> None:
        self.server = Server()
        self.state = RelayState()
        self.has_leader = True
        self.stores = 0
        self.control = ReplicaPortController(
            server=self.server,  # type: ignore[arg-type]
            member_id=ME,
            state=lambda: self.state,
            store=self.store,
            runner=self.run,
            users=lambda: self.state.users,
        )

    async def store(self, config: ServerConfig) -> None:
        if not self.has_leader:
            raise UnavailableError("no leader")
        self.stores += 1
        self.state.servers[config.member_id] = config

    @staticmethod
    async def run(function: Callable[..., object], *arguments: object) -> object:
        return function(*arguments)

    @property
    def listening(self) -> str | None:
        return str(self.server.address) if self.server.address is not None else None

    def accepts(self, password: str) -> bool:
        return [user.password_verifier.matches_password(password.encode()) for user in self.server.users] == [True]


@pytest.fixture
def rig() -> Rig:
    return Rig()


async def test_listener_start_binds_the_port_and_stores_only_a_password_hash(rig: Rig) -> None:
    """Address and user are stored, the password only as a verifier that it opens."""
    await rig.control.start(HERE, "relay", "hunter2")

    assert rig.listening == HERE
    stored = rig.state.servers[ME]
    assert (stored.started, stored.address, stored.users[0].name) == (True, HERE, "relay")
    assert b"hunter2" not in stored.SerializeToString()
    assert rig.accepts("hunter2")
    assert not rig.accepts("hunter3")


async def test_channel_without_its_own_listener_still_loads_cluster_users(rig: Rig) -> None:
    """They come through the default channel's port."""
    rig.state.users = {"reader": build_user_record("reader", "hunter2")}
    await rig.control.reconcile()
    assert (rig.listening, rig.accepts("hunter2")) == (None, True)


async def test_listener_port_opens_only_after_its_users_are_loaded(rig: Rig) -> None:
    """However it is started; and what cannot be started leaves nobody behind."""
    await rig.control.start(HERE, "relay", "hunter2")
    await rig.control.start(THERE, "other", "hunter2")
    rig.server.address = None
    await rig.control.reconcile()
    rig.server.address = None
    rig.state.servers.clear()
    await rig.control.open_port_at_startup(Address.parse(HERE), "third", "hunter2")
    both = ["other", "relay"]
    assert rig.server.users_at_opening == [["relay"], both, both, ["third"]]

    rig.server.taken.add(THERE)
    with pytest.raises(ConflictError):
        await rig.control.start(THERE, "fourth", "hunter2")
    assert [user.name for user in rig.server.users] == ["third"]


async def test_old_listener_password_stays_valid_until_the_new_one_is_stored(rig: Rig) -> None:
    """Until then the stored one lets in."""
    await rig.control.start(HERE, "relay", "hunter2")
    rig.has_leader = False
    with pytest.raises(UnavailableError):
        await rig.control.start(HERE, "relay", "hunter3")
    assert rig.accepts("hunter2")


async def test_previous_replication_user_can_log_in_after_the_listener_gets_a_new_user(rig: Rig) -> None:
    """Replicas may log in as the earlier one, with its password and rights; not without limit."""
    await rig.control.start(HERE, "relay", "hunter2")
    await rig.control.start(HERE, "operator", "hunter3", admin=True)
    operator, relay = rig.server.users
    assert (operator.name, operator.rights) == ("operator", {REPLICATION, ADMIN})
    assert (relay.name, relay.rights) == ("relay", {REPLICATION})
    assert relay.password_verifier.matches_password(b"hunter2")

    await rig.control.start(HERE, "relay", "hunter4")
    assert [user.name for user in rig.server.users] == ["relay", "operator"]
    assert rig.server.users[0].password_verifier.matches_password(b"hunter4")
    rig.state.servers[ME].users[0].require.kind = "ANY"
    await rig.control.start(HERE, "relay", "hunter5")
    assert rig.server.users[0].require.kind == "ANY"

    earlier = rig.state.servers[ME].users
    earlier.extend([User(name=f"u{number}") for number in range(RETAINED_LISTENER_ACCOUNTS_MAX - 1)])
    with pytest.raises(ConflictError, match=f"{RETAINED_LISTENER_ACCOUNTS_MAX + 1} other users"):
        await rig.control.start(HERE, "new", "hunter5")


async def test_repeated_listener_start_with_equal_arguments_stores_nothing(rig: Rig) -> None:
    """The same again is no change; a new password is one, and the address stays."""
    await rig.control.start(HERE, "relay", "hunter2")
    await rig.control.start(HERE, "relay", "hunter2")
    assert rig.stores == 1

    await rig.control.start(HERE, "relay", "hunter3")
    assert rig.stores == 2
    assert rig.accepts("hunter3")
    assert rig.listening == HERE


async def test_listener_start_on_an_address_in_use_keeps_the_old_listener(rig: Rig) -> None:
    """Neither what is stored nor where it listened before."""
    await rig.control.start(HERE, "relay", "hunter2")
    rig.server.taken.add(THERE)

    with pytest.raises(ConflictError, match=f"listen on {THERE}: address already in use"):
        await rig.control.start(THERE, "relay", "hunter2")
    assert rig.listening == HERE
    assert rig.stores == 1


async def test_listener_keeps_its_old_address_if_the_change_cannot_be_committed_to_raft(rig: Rig) -> None:
    """Without a leader the listener is as it was before: off, or at the old address."""
    rig.has_leader = False
    with pytest.raises(UnavailableError):
        await rig.control.start(HERE, "relay", "hunter2")
    assert rig.listening is None

    rig.has_leader = True
    await rig.control.start(HERE, "relay", "hunter2")
    rig.has_leader = False
    with pytest.raises(UnavailableError):
        await rig.control.start(THERE, "relay", "hunter2")
    with pytest.raises(UnavailableError):
        await rig.control.stop()
    assert rig.listening == HERE


async def test_restarted_node_restores_its_listener_from_stored_settings(rig: Rig) -> None:
    """Started listens with the stored users, stopped does not; no leader is needed."""
    await rig.control.start(HERE, "relay", "hunter2")
    rig.server = restarted = Server()
    control = ReplicaPortController(
        server=restarted,  # type: ignore[arg-type]
        member_id=ME,
        state=lambda: rig.state,
        store=rig.store,
        runner=rig.run,
        users=lambda: rig.state.users,
    )
    rig.has_leader = False
    await control.reconcile()
    assert rig.listening == HERE
    assert rig.accepts("hunter2")

    rig.has_leader = True
    await control.stop()
    assert rig.listening is None
    assert rig.state.servers[ME].address == HERE
    await control.reconcile()
    assert rig.listening is None


async def test_listener_accepts_logins_before_its_settings_are_committed_to_raft(rig: Rig) -> None:
    """It accepts at once and survives reconciliation until there is a leader to store it."""
    rig.has_leader = False
    await rig.control.open_port_at_startup(Address.parse(HERE), "relay", "hunter2")
    assert rig.listening == HERE
    assert rig.accepts("hunter2")
    with pytest.raises(UnavailableError):
        await rig.control.store_startup_config()
    await rig.control.reconcile()
    assert rig.listening == HERE

    rig.has_leader = True
    await rig.control.store_startup_config()
    assert rig.state.servers[ME].address == HERE
    await rig.control.store_startup_config()
    assert rig.stores == 1


async def test_stopping_another_nodes_listener_does_not_stop_the_local_listener(rig: Rig) -> None:
    """Only the configuration of this member counts."""
    await rig.control.start(HERE, "relay", "hunter2")
    rig.state.servers[ME + 1] = ServerConfig(member_id=ME + 1, started=False)

    await rig.control.reconcile()
    assert rig.listening == HERE


async def test_listener_accepts_cluster_users_as_well_as_its_own_user(rig: Rig) -> None:
    """Beside the listener's own, which counts where both have a name; dropped ones are not."""
    rig.state.users = {"a": build_user_record("a", "x", ()), "repl": build_user_record("repl", "other", (ADMIN,))}
    await rig.control.start(HERE, "repl", "secret")
    assert [user.name for user in rig.server.users] == ["repl", "a"]
    assert rig.server.users[0].password_verifier.matches_password(b"secret")
    assert rig.server.users[0].rights == {REPLICATION}

    rig.state.users = {"b": build_user_record("b", "x", ())}
    rig.control.reload_accounts()
    assert [user.name for user in rig.server.users] == ["repl", "b"]
    rig.state.users = {}
    await rig.control.reconcile()
    assert [user.name for user in rig.server.users] == ["repl"]


async def test_listener_is_not_reopened_during_node_shutdown(rig: Rig) -> None:
    await rig.control.start(HERE, "relay", "hunter2")
    await rig.control.close_for_shutdown()
    await rig.control.store_startup_config()
    assert rig.listening is None
    assert rig.state.servers[ME].started
