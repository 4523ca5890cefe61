"""An archive with a `keep` setting."""

from kingbus.archive.files.archived_file import ArchivedFile
from kingbus.archive.node.backup_mirror import BackupListArchiver
from kingbus.archive.node.cleanup import ArchiveCleaner
from kingbus.archive.node.keep_policy import RetentionLimits
from tests.support.archive.files import archived
from tests.support.archived_node import ArchivedNode
from tests.support.relay_node import run_inline

DAY = 86400.0
NOW = 1_000 * DAY


async def archive(count: int = 6, *, held: int = 2) -> tuple[ArchivedNode, list[ArchivedFile]]:
    """Files that were received a day after one another, the last one ten days ago. The log holds the last `held`, of
    which one is open; each has five transactions.
    """
    node, _ = archived(count)
    for at, row in enumerate(node.node.relay.state.files):
        row.first_received = row.last_received = int(NOW - (9 + count - at) * DAY)
    await node.archive_all()
    if held < count:
        node.purge(count - held)
    return node, node.catalogue.files()


class Kept:
    """A keeper at a node's archive."""

    def __init__(self, node: ArchivedNode, keep: RetentionLimits) -> None:
        self.node = node
        self.read: set[str] | None = set()
        self.mirror = BackupListArchiver(archiver=node.archiver, store=node.store, runner=run_inline)
        self.keeper = ArchiveCleaner(
            archiver=node.archiver,
            runner=run_inline,
            read=self._reads,
            backups=self.mirror,
            keep=keep,
            proven_time=lambda: NOW,
            clock=lambda: NOW,
        )

    async def _reads(self) -> set[str] | None:
        return self.read

    def left(self) -> tuple[int, int]:
        """The number of entries, and of files."""
        names = self.node.store.names
        return len(names("catalogue/")), len(names("files/"))


async def kept_archive() -> Kept:
    node, _ = await archive()
    await node.archiver.reload_catalogue()
    return Kept(node, RetentionLimits(age_seconds_max=13.5 * DAY))
