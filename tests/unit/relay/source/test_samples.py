"""A comparison that breaks off does not count as one that found the same history."""

from collections.abc import Callable

import pytest

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.protocol.packet import frame_payload_as_packets
from kingbus.mysql.servers.errors import SourceRefusedError, SourceUnreachableError
from kingbus.relay.replicas.dump.request import DumpRefusedError
from kingbus.relay.source.choice import inquiry, logins
from kingbus.relay.source.choice.dumps import Dump
from kingbus.relay.source.choice.inputs import SourceDecisionContext
from kingbus.relay.source.choice.probe import FetchedTransaction, read_fetched_transaction
from tests.support.source.restored_source import ALL, OTHER, file_of, now_has, source_with
from tests.support.source.samples import sample
from tests.support.source.scripted_source import SOURCE_UUID, ScriptedSource, pulling

KILLED = DumpRefusedError(1317, "70100", "Query execution was interrupted")
SAME_UUID = "A replica with the same server_uuid/server_id as this replica has connected"
PURGED = "Cannot replicate because the source purged required binary logs"


class Sent:
    """A connection that has these bytes, and then is closed."""

    address = "db:3306"

    def __init__(self, data: bytes) -> None:
        self.data = data

    def read_without_waiting(self, room: memoryview) -> int:
        data, self.data = self.data, b""
        room[: len(data)] = data
        return len(data)


def refusal(code: int, text: str = "no") -> bytes:
    return frame_payload_as_packets(b"\xff" + code.to_bytes(2, "little") + b"#HY000" + text.encode(), 1)[0]


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (b"", SourceUnreachableError),
        (refusal(1236)[:6], SourceUnreachableError),
        (refusal(1053), SourceUnreachableError),
        (refusal(1927), SourceUnreachableError),
        (refusal(4052), SourceUnreachableError),
        (refusal(1236, SAME_UUID), SourceUnreachableError),
        (refusal(1227), SourceRefusedError),
    ],
)
async def test_fetching_a_transaction_for_comparison_raises_if_the_dump_is_interrupted(
    data: bytes, error: type[Exception]
) -> None:
    with pytest.raises(error, match=f"db:3306: .*{SOURCE_UUID}:3"):
        await read_fetched_transaction(Dump(Sent(data), sample()), sample(), FetchedTransaction())


@pytest.mark.parametrize(
    "data",
    [
        frame_payload_as_packets(b"\xfe\0\0\2\0", 1)[0],
        frame_payload_as_packets(b"\0" + sample(number=4).event, 1)[0],
        refusal(1236, PURGED),
        refusal(1235),
    ],
)
async def test_fetching_a_transaction_for_comparison_fails_if_the_dump_omits_it(data: bytes) -> None:
    shown = FetchedTransaction()
    await read_fetched_transaction(Dump(Sent(data), sample()), sample(), shown)
    assert shown.transaction_sample is None and shown.refusal


class Disturbed(ScriptedSource):
    """`instead` is called for each comparison, and returns whether its dump ends at once."""

    instead: Callable[[], bool] = staticmethod(lambda: False)

    async def __call__(self, request, *, sink, progress) -> None:
        if not (request.non_blocking and self.instead()):
            await super().__call__(request, sink=sink, progress=progress)


def disturbed(file) -> Disturbed:
    plain = source_with(file, "1-5")
    return Disturbed(properties=plain.properties, scripts=plain.scripts)


def put_back(source: ScriptedSource) -> None:
    other = file_of(range(3, 21), created=1_800_000_000, before=f"{SOURCE_UUID}:1-2")
    now_has(source, other, "1-20", purged="1-2")
    source.end()


@pytest.mark.parametrize("ends", [[KILLED] * 3, [None]], ids=["error", "eof"])
async def test_source_restored_from_backup_is_detected_after_an_interrupted_history_check(ends) -> None:
    """Once one more transaction is stored, that one would be compared, and is the same."""
    file, left = file_of(ALL), list(ends)

    def instead() -> bool:
        if not left:
            return False
        if (error := left.pop()) is not None:
            raise error
        return True

    source = disturbed(file)
    async with pulling(source) as pull:
        await pull.until_whole(file)
        source.instead = instead
        put_back(source)
        await pull.until(lambda: pull.node.state.differing or pull.node.state.epoch == 2)
        assert pull.node.state.differing.get_divergence(SOURCE_UUID)
        assert pull.node.state.executed == GtidSet.parse(f"{SOURCE_UUID}:1-5")


async def test_source_that_refuses_the_divergence_check_needs_the_accept_unproven_option() -> None:
    def instead() -> bool:
        raise DumpRefusedError(1236, "HY000", PURGED)

    file = file_of(ALL)
    source = disturbed(file)
    async with pulling(source) as pull:
        await pull.until_whole(file)
        source.instead = instead
        put_back(source)
        await pull.until_status("error", f"failover --to {source.address} --accept-unproven")
        await pull.fail_over(source.address, accept_unproven=True)
        await pull.until(lambda: pull.node.state.executed == GtidSet.parse(f"{SOURCE_UUID}:1-20"))


async def test_history_comparison_rejects_a_different_server_uuid_at_the_source_address(monkeypatch) -> None:
    monkeypatch.setattr(inquiry, "REACH_TRIES", 2)
    monkeypatch.setattr(logins, "REACH_TRIES", 2)

    def instead() -> bool:
        source.properties.server_uuid = OTHER
        return True

    file = file_of(ALL)
    source = disturbed(file)
    async with pulling(source) as pull:
        await pull.until_whole(file)
        source.instead = instead
        login = inquiry.SourceLoginParameters(config=pull.config(source.address), address=source.address)
        examined = await pull.receiver.inquiry.examine(login, SourceDecisionContext)
        assert "became another server" in examined.source_decision.text
