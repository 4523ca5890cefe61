"""A relay in memory whose closed files go to an archive, and which serves from there."""

from kingbus.archive.files import archived_file, chunks, file_upload, pieces
from kingbus.archive.files.catalogue import ArchivedFileCatalogue
from kingbus.archive.node import piece_writer
from kingbus.archive.node.archiver import Archiver
from kingbus.archive.node.dumper import ArchiveAwareBinlogDumper
from kingbus.base.pb.command_pb2 import Command, Purge
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.relay.replicas.dump.dump import run_binlog_dump
from kingbus.relay.replicas.dump.request import DumpRefusedError, DumpRequest
from tests.support.memory_store import MemoryStore
from tests.support.relay_node import RelayNode, Replica, run_inline


class ArchivedNode:
    """A node's relay with an archive at its side."""

    def __init__(
        self,
        node: RelayNode,
        *,
        store: MemoryStore | None = None,
        compression: str = "none",
        retry_for_seconds: float = 0.0,
        open_every: float | None = None,
        runner: ThreadRunner = run_inline,
    ) -> None:
        self.node = node
        self.store = store or MemoryStore()
        self.catalogue = ArchivedFileCatalogue(self.store)
        self.leads = True
        self.quiet_at: float | None = None
        self.archiver = Archiver(
            log=node.relay,
            catalogue=self.catalogue,
            runner=runner,
            leads=lambda: self.leads,
            compression=compression,
            open_every=open_every,
            quiet_at=lambda: self.quiet_at,
        )
        self.dumper = ArchiveAwareBinlogDumper(
            archiver=self.archiver,
            runner=run_inline,
            dumper=self._dump_log,
            identity=node,
            retry_for_seconds=retry_for_seconds,
        )
        self.dumps_of_log = 0

    async def _dump_log(self, request: DumpRequest, *, sink, progress) -> None:  # type: ignore[no-untyped-def]
        self.dumps_of_log += 1
        await run_binlog_dump(self.node.relay, request, sink=sink, identity=self.node, progress=progress)

    async def archive_all(self) -> None:
        while await self.archiver.step():
            pass

    def purge(self, count: int) -> None:
        """The oldest `count` files leave the log."""
        state = self.node.relay.state
        first_index = state.files[count].first_index
        self.node.command(Command(purge=Purge(first_index=first_index)))
        self.node.log.first = first_index

    async def dump(self, request: DumpRequest) -> Replica:
        replica = Replica(request)
        await self.attach(replica)
        replica.check()
        return replica

    async def attach(self, replica: Replica) -> None:
        try:
            await self.dumper(replica.request, sink=replica, progress=replica.progress)  # type: ignore[arg-type]
            replica.finished = True
        except DumpRefusedError as refusal:
            replica.refusal = refusal


def small_chunks(monkeypatch, size: int) -> None:  # type: ignore[no-untyped-def]
    """Chunks and parts of so many bytes, so that small files have several."""
    for module in (archived_file, chunks, file_upload, piece_writer, pieces):
        monkeypatch.setattr(module, "CHUNK_BYTES", size)
    monkeypatch.setattr(file_upload, "PART_BYTES", 2 * size)
