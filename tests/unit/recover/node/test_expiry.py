"""How long a recovery stays: while its server is there or still expected."""

import time
from types import SimpleNamespace

import pytest

from kingbus.base.pb.command_pb2 import Command, User, UserChanges
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.recover.node.expiry import (
    FINISHED_RECOVERY_KEEP_SECONDS,
    RecoveryExpiryManager,
    compute_new_recovery_expiry,
)
from kingbus.recover.node.recoveries import UNUSED_RECOVERY_EXPIRY_SECONDS, RecoveryOperations
from kingbus.relay.log.log_end import BinlogStopPosition
from kingbus.relay.replicas.connections import Connection, RunningDump
from kingbus.relay.replicas.dump.request import STATE_ALL_SENT, STATE_SENDING, DumpProgress, DumpRequest
from kingbus.relay.state.command import encode_command
from tests.support.admin.fakes import Member1, Pair

END = BinlogStopPosition(ordinal=1, file="binlog.000001", position=99, executed=GtidSet())
NOW = 1_000_000_000


@pytest.mark.parametrize(
    ("left", "is_served", "is_news", "seconds"),
    [
        (UNUSED_RECOVERY_EXPIRY_SECONDS, False, True, UNUSED_RECOVERY_EXPIRY_SECONDS),  # it is in time
        (UNUSED_RECOVERY_EXPIRY_SECONDS // 3, False, False, UNUSED_RECOVERY_EXPIRY_SECONDS),
        (UNUSED_RECOVERY_EXPIRY_SECONDS, True, True, FINISHED_RECOVERY_KEEP_SECONDS),  # everything was sent
        (
            UNUSED_RECOVERY_EXPIRY_SECONDS,
            True,
            False,
            UNUSED_RECOVERY_EXPIRY_SECONDS,
        ),  # another node serves another server
        (FINISHED_RECOVERY_KEEP_SECONDS // 3, True, False, FINISHED_RECOVERY_KEEP_SECONDS),
        (FINISHED_RECOVERY_KEEP_SECONDS - 100, True, False, FINISHED_RECOVERY_KEEP_SECONDS - 100),
    ],
)
def test_recovery_lease_is_extended_according_to_whether_binlog_data_was_sent(
    left: int, is_served: bool, is_news: bool, seconds: int
) -> None:
    assert compute_new_recovery_expiry(NOW + left, NOW, is_served=is_served, is_news=is_news) == NOW + seconds


class Kept:
    """A member whose recovery `r` expires in so many seconds, and the connections of it."""

    def __init__(self, pair: Pair, member: Member1) -> None:
        self.state = pair.shared.state
        self.node = pair.n1.node
        self.connections: list[Connection] = []
        self.recovered: set[str] = set()
        self.unproven_seconds = 0
        server = SimpleNamespace(connections=self.connections, finished_recovery_users=self.recovered)
        self.keeper = RecoveryExpiryManager(
            node=member.node,  # type: ignore[arg-type]
            relays=member.node,  # type: ignore[arg-type]
            operations=member.subject(RecoveryOperations),
            channels=lambda: {"": SimpleNamespace(server=server)},  # type: ignore[dict-item]
            proven_time=lambda: time.time() - self.unproven_seconds,
        )

    async def expire_in(self, seconds: int) -> None:
        user = User(name="r", end=END.to_record(), expires=int(time.time()) + seconds)
        await self.node.propose(encode_command(Command(user_changes=UserChanges(users=[user]))))

    def connect(self, state: str) -> Connection:
        request = DumpRequest(kind="position", end=END)
        dump = RunningDump(request=request, progress=DumpProgress(state=state))
        thread_id = len(self.connections) + 1
        made = Connection(thread_id=thread_id, host="h", port=1, connected_at=0, dump=dump, end=END)
        made.session = SimpleNamespace(user="r")  # type: ignore[assignment]
        self.connections.append(made)
        return made

    def left(self) -> float:
        return self.state.users["r"].expires - time.time()


async def test_recovery_lease_is_shortened_once_all_binlog_data_has_been_sent() -> None:
    """An hour after its server, wherever that is connected; a server that is there keeps it."""
    pair = Pair()
    leader, follower = Kept(pair, pair.n1), Kept(pair, pair.n2)
    await leader.expire_in(UNUSED_RECOVERY_EXPIRY_SECONDS)
    connection = follower.connect(STATE_SENDING)
    for state, seconds in (
        (STATE_SENDING, UNUSED_RECOVERY_EXPIRY_SECONDS),
        (STATE_ALL_SENT, FINISHED_RECOVERY_KEEP_SECONDS),
    ):
        assert connection.dump is not None
        connection.dump.progress.state = state
        for kept in (leader, follower):
            await kept.keeper.step()
        assert follower.left() == pytest.approx(seconds, abs=60)

    follower.connections.clear()
    await leader.expire_in(UNUSED_RECOVERY_EXPIRY_SECONDS)
    await follower.keeper.step()
    assert follower.left() == pytest.approx(UNUSED_RECOVERY_EXPIRY_SECONDS, abs=60)
    follower.recovered.add("r")  # it came and went between two looks
    await follower.keeper.step()
    assert follower.left() == pytest.approx(FINISHED_RECOVERY_KEEP_SECONDS, abs=60)
    assert not follower.recovered

    await leader.expire_in(-1)
    await follower.keeper.step()
    assert "r" in leader.state.users, "removing it is for the leader"
    await leader.keeper.step()
    assert "r" not in leader.state.users


async def test_a_recovery_does_not_expire_by_a_clock_that_is_ahead() -> None:
    pair = Pair()
    leader = Kept(pair, pair.n1)
    await leader.expire_in(-60)
    leader.unproven_seconds = 3600
    await leader.keeper.step()
    assert "r" in leader.state.users


async def test_renewing_the_lease_of_a_removed_recovery_does_not_recreate_it() -> None:
    """A member may not have applied yet that it is gone."""
    pair = Pair()
    await pair.n2.subject(RecoveryOperations).set_recovery_expiry("r", NOW)
    assert pair.shared.state.users == {}


async def test_clients_of_a_removed_recovery_are_disconnected() -> None:
    pair = Pair()
    kept = Kept(pair, pair.n2)
    await kept.expire_in(60)
    connection = kept.connect(STATE_SENDING)
    await kept.keeper.step()
    assert not connection.scope.cancel_called
    await pair.n2.subject(RecoveryOperations).remove("r")
    await kept.keeper.step()
    assert connection.scope.cancel_called
