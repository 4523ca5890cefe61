"""Dumps from segments on disk to sockets: their bytes, and how they end."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import pairwise
from pathlib import Path

import pytest
import trio
import trio.testing

from kingbus.base.pb.command_pb2 import Command, Purge
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.cluster.storage.at_rest import LogEncodingSettings, LogEncryptionKey
from kingbus.relay.replicas.dump.request import DumpRequest
from kingbus.relay.replicas.server.context import BinlogDumpRunner
from tests.support.disk_node import Attached, DiskNode, dumping, here, until
from tests.support.relay_logs import binlog, numbered, packets_of
from tests.support.relay_node import by_gtid, by_position

KEY = LogEncryptionKey.of(ClusterKeyring.from_key_bytes(bytes(range(32))))


def hold(node: DiskNode, *, files: int = 3, size: int = 7, bytes_: int = 3000) -> None:
    """Files of 20 transactions, each but the last with a ROTATE, in batches of `size` packets."""
    made = [binlog(n, range(20 * n - 19, 20 * n + 1), size=bytes_) for n in range(1, files + 1)]
    for file, following in pairwise(made):
        file.rotate(following.name)
    node.hold(*made, size=size)


async def dumped(dumper, request: DumpRequest) -> Attached:
    replica = Attached(request)
    await replica.run(dumper)
    replica.check()
    return replica


async def test_a_socket_receives_the_same_bytes_as_an_in_memory_sink(tmp_path: Path) -> None:
    """Byte for byte, wherever a dump begins, over segments, files and skipped stretches."""
    async with dumping(tmp_path) as (node, dumper):
        assert (await dumped(dumper, by_position())).finished, "nothing is held yet"
        hold(node)
        assert len(list(node.directory.glob("*.segment"))) > 2
        first = node.relay.state.files[0]
        places = range(4, first.end_position, 997)
        requests = [
            by_position(),
            by_position("binlog.000002"),
            by_position("binlog.000001", first.end_position),
            by_position(checksum=None),
            by_gtid(),
            by_gtid("a:1-20"),
            by_gtid("a:1-13:17-41:55"),
            by_gtid("a:1-60"),
            by_gtid("a:1-5", heartbeat_v2_accepted=True, server_id=7),
            *[by_position(first.served_name, place) for place in places],
        ]
        for request in requests:
            theirs, ours = await dumped(dumper, request), await here(node, request)
            assert bytes(theirs.raw) == bytes(ours.raw)
            assert theirs.finished == ours.finished
            assert str(theirs.refusal) == str(ours.refusal)
            assert theirs.progress.next_sequence == ours.progress.next_sequence
            assert theirs.progress.bytes_sent == ours.progress.bytes_sent
            assert theirs.progress.last_gtid == ours.progress.last_gtid
            assert theirs.progress.position == ours.progress.position


@pytest.mark.parametrize("form", [LogEncodingSettings(level=1), LogEncodingSettings(level=1, key=KEY)])
async def test_dump_decodes_compressed_and_encrypted_entries_instead_of_using_sendfile(
    tmp_path: Path, form: LogEncodingSettings
) -> None:
    """Nothing of it is sent unread."""
    async with dumping(tmp_path, at_rest=form) as (node, dumper):
        hold(node)
        assert node.store.get_encoding_status().stored_bytes < node.store.get_encoding_status().data_bytes
        for request in (by_position(), by_gtid("a:1-13:17-41:55"), by_position()):
            theirs, ours = await dumped(dumper, request), await here(node, request)
            assert bytes(theirs.raw) == bytes(ours.raw)
            assert theirs.finished
            assert theirs.progress.bytes_sent_from_disk == ours.progress.bytes_sent_from_disk == 0


async def test_committed_events_reach_attached_replicas(tmp_path: Path) -> None:
    """Without being asked for, whole transactions only, also over many files."""
    async with dumping(tmp_path) as (node, dumper):
        replicas = [Attached(by_gtid(non_blocking=False)) for _ in range(4)]
        async with trio.open_nursery() as nursery:
            for replica in replicas:
                nursery.start_soon(replica.run, dumper)
            file = binlog(1, range(1, 40), size=50)
            file.rotate("binlog.000002")
            node.session()
            packets = packets_of(file.events)
            for at in range(0, len(packets), 3):
                node.batch(file, packets[at : at + 3])
                await _have(replicas, file.bytes(end=node.relay.state.visible.position))
            hold_more = binlog(2, range(40, 45))
            node.hold(hold_more, size=2)
            await _have(replicas, file.bytes() + hold_more.bytes())
            for replica in replicas:
                replica.scope.cancel()
        for replica in replicas:
            replica.check()
            assert not replica.sink.is_broken


@pytest.mark.parametrize("start", [2, 100])
async def test_dump_sends_large_batches_with_sendfile(tmp_path: Path, start: int) -> None:
    """In phase or brought into it; the bytes are the same each time."""
    async with dumping(tmp_path) as (node, dumper):
        file = binlog(1, range(1, 121), size=90_000)
        node.session()
        packets = numbered(packets_of(file.events), start)
        node.batch(file, packets[:62])  # the events that begin the file, and whole transactions
        for at in range(62, len(packets), 60):
            node.batch(file, packets[at : at + 60])
        request = by_gtid(heartbeat_period_s=3600.0)
        first, second = await dumped(dumper, request), await dumped(dumper, request)
        assert first.finished
        assert second.finished
        assert first.raw == second.raw
        assert b"".join(first.stored) == file.bytes()
        assert second.progress.bytes_sent_from_disk > len(second.raw) // 2
        assert second.progress.last_gtid == first.progress.last_gtid
        assert second.progress.last_gtid.endswith(":120")
        beats = [kind for kind in second.kinds if kind.startswith("beat")]
        assert bool(beats) == (start != 2)


async def _have(replicas: list[Attached], stored: bytes) -> None:
    await until(lambda: all(b"".join(each.stored) == stored for each in replicas))


async def test_an_abandoned_transaction_is_never_sent(tmp_path: Path) -> None:
    """Not when its rows were there, nor when entries of it lie between those that are sent."""
    async with dumping(tmp_path) as (node, dumper):
        replica = Attached(by_gtid(non_blocking=False))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(replica.run, dumper)
            file = binlog(1, range(1, 4))
            packets = packets_of(file.events)
            node.session()
            node.batch(file, packets[:8])  # the second transaction is open
            node.batch(file, packets[8:9])
            end = node.relay.state.visible.position
            await _have([replica], file.bytes(end=end))
            node.session()
            at = next(n for n, packet in enumerate(packets) if packet.event.start == end)
            node.batch(file, packets[at:])
            await _have([replica], file.bytes())
            replica.scope.cancel()
        again = await dumped(dumper, by_gtid())
        assert b"".join(again.stored) == file.bytes()


async def test_a_purge_ends_a_dump_of_the_purged_file(tmp_path: Path) -> None:
    """With error 1236; the node keeps no removed segment open, dumps or not."""
    async with dumping(tmp_path) as (node, dumper):
        hold(node, bytes_=20_000)
        whole = await dumped(dumper, by_gtid())
        assert whole.finished
        async with _stuck(dumper) as replica:
            node.command(Command(purge=Purge(first_index=node.relay.state.files[2].first_index)))
            node.purge_log()
            replica.reads.set()
        assert replica.refusal is not None
        assert replica.refusal.code == 1236
        assert not replica.sink.is_broken
        replica.check()
        await until(lambda: not _removed_and_open(tmp_path))
        assert (await dumped(dumper, by_gtid("a:1-40"))).finished


@asynccontextmanager
async def _stuck(dumper: BinlogDumpRunner) -> AsyncIterator[Attached]:
    """The first buffer went out, and nothing reads: the next is on its way. Waits for the end."""
    replica = Attached(by_gtid(non_blocking=False))
    replica.reads = trio.Event()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(replica.run, dumper)
        await until(lambda: replica.progress.bytes_sent)
        yield replica


def _removed_and_open(directory: Path) -> list[str]:
    found = []
    for each in Path("/proc/self/fd").iterdir():
        try:
            target = str(each.readlink())
        except FileNotFoundError:
            continue
        if target.endswith("(deleted)") and target.startswith(str(directory / "log")):
            found.append(target)
    return found


async def test_an_installed_snapshot_ends_dumps(tmp_path: Path) -> None:
    """With error 1105, and what is served afterwards is of the new state alone."""
    async with dumping(tmp_path) as (node, dumper):
        hold(node, files=1)
        replica = Attached(by_gtid(non_blocking=False))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(replica.run, dumper)
            await until(lambda: replica.progress.last_gtid.endswith(":20"))
            record = DiskNode(tmp_path / "other")
            record.session()
            state = record.relay.state.to_record()
            state.index = 100
            record.close()
            await node.install(state)
        assert replica.refusal is not None
        assert replica.refusal.code == 1105
        replica.check()
        node.cutter = None
        fresh = binlog(1, range(1, 3), size=99)
        node.hold(fresh)
        again = await dumped(dumper, by_gtid())
        assert b"".join(again.stored) == fresh.bytes()


async def test_cancelled_dump_stops_at_a_packet_boundary(tmp_path: Path) -> None:
    """And says with which number the next one goes on, so that an error can follow."""
    async with dumping(tmp_path) as (node, dumper):
        hold(node, bytes_=20_000)
        async with _stuck(dumper) as replica:
            replica.scope.cancel()
            replica.reads.set()
        assert not replica.sink.is_broken
        assert len(replica.raw) > 0
        replica.check()
        assert (await dumped(dumper, by_gtid())).finished


async def test_a_client_that_stops_reading_cannot_delay_the_end_of_its_dump(tmp_path: Path) -> None:
    """The packet under way is given up, which is said: nothing may follow."""
    async with dumping(tmp_path) as (node, dumper):
        hold(node, bytes_=60_000)
        async with _stuck(dumper) as replica:
            replica.sink.shorten_send_timeout()
            replica.scope.cancel()
            await replica.ended.wait()
        assert replica.sink.is_broken
        assert (await dumped(dumper, by_gtid("a:1-55"))).finished


async def test_client_disconnect_does_not_affect_other_dumps(tmp_path: Path) -> None:
    """Whether or not the node has noticed it yet."""
    async with dumping(tmp_path) as (node, dumper):
        hold(node)
        leaving, staying = (Attached(by_gtid(non_blocking=False)) for _ in range(2))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(leaving.run, dumper)
            nursery.start_soon(staying.run, dumper)
            await until(lambda: all(each.progress.position for each in (leaving, staying)))
            leaving.far.socket.shutdown(2)
            node.hold(binlog(4, range(61, 70)))
            await leaving.ended.wait()
            assert isinstance(leaving.failure, trio.BrokenResourceError)
            await until(lambda: staying.progress.last_gtid.endswith(":69"))
            staying.scope.cancel()
        staying.check()
