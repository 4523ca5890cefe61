"""Restores a data directory from an archive."""

from collections.abc import Callable
from pathlib import Path

import pytest

from kingbus.archive.files.archived_file import ArchivedFile
from kingbus.archive.files.catalogue import ArchivedFileCatalogue
from kingbus.archive.restore.log import RestoredLogWriter
from kingbus.archive.restore.plan import RestorePlan, plan_restore
from kingbus.base.membership.cluster import Cluster
from kingbus.cluster.storage.directory import DataDirectory
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.state_store import StateStore
from kingbus.relay.log.relays import RelayStateMachine
from tests.support.archive.files import files_of
from tests.support.archived_node import ArchivedNode, small_chunks
from tests.support.memory_store import MemoryStore
from tests.support.relay_logs import UUID_B
from tests.support.relay_node import RelayNode, run_inline

SEGMENT_BYTES = 1 << 20


def planned(store: MemoryStore, *, room: int = 1 << 30, **asked: str) -> RestorePlan:
    catalogue = ArchivedFileCatalogue(store)
    catalogue.update_cache(catalogue.load())
    return plan_restore(catalogue, room=room, **asked)


class Restored:
    """A directory into which a plan was written; opened as a start does."""

    server_id = 999

    def __init__(
        self,
        path: Path,
        plan: RestorePlan,
        store: MemoryStore,
        *,
        pause: Callable[[float], object] | None = lambda _: None,
        renewed: Callable[[ArchivedFile], ArchivedFile] = lambda file: file,
    ) -> None:
        cluster = Cluster.initial((("a", ("http://h:1",)),))
        self.directory = DataDirectory.open_or_create(path)
        for attempt in ("write", "read"):
            self.database = StateStore.open(path / "state")
            self.log = RaftLogStore.open(path / "log", segment_bytes=SEGMENT_BYTES, reserve_bytes=1 << 28, cluster_id=1)
            if attempt == "write":
                made = RestoredLogWriter(plan, cluster, directory=self.directory, database=self.database, log=self.log)
                self.parts = list(made.restore_files(store, pause=pause, renewed=renewed))
                self.newest = made.newest
                self.close()
        relay = RelayStateMachine.load(database=self.database, log=self.log, runner=run_inline)
        self.relay = relay.default

    def close(self) -> None:
        self.log.close()
        self.database.close()


async def archive_of(
    count: int, *, monkeypatch: pytest.MonkeyPatch | None = None, sources: int = 1
) -> tuple[ArchivedNode, RelayNode]:
    if monkeypatch is not None:
        small_chunks(monkeypatch, 500)
    node = RelayNode()
    files = files_of(count + 1)
    node.hold(*files[:2], size=4)
    if sources > 1:
        node.session(epoch=2, uuid=UUID_B)
    node.hold(*files[2:], size=4)
    archive = ArchivedNode(node)
    await archive.archive_all()
    return archive, node
