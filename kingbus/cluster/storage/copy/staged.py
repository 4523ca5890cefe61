"""Defines the file names in the staging directory, where files that were copied from another node wait to be installed.

A file loses its `.part` suffix once it is synced and, for a Raft log segment, verified. TAG consists of the cluster id,
the segment id and the format version.
* `offer`: the other node's list of files, to which `state/` belongs.
* `complete`: the same list, written once all files are verified.
* `state/`: the other node's RocksDB database.
* `TAG.part`: a partly received segment.
* `TAG.STOP.NAME.segment`: a verified segment whose entries before index STOP are committed.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

from kingbus.cluster.storage.copy.offer import CopyManifest, OfferedSegment
from kingbus.cluster.storage.errors import StorageError
from kingbus.cluster.storage.files import FileSystem, open_descriptor
from kingbus.cluster.storage.layout import COPY_STAGING_DIRECTORY, ROCKSDB_DIRECTORY
from kingbus.cluster.storage.segment import read_segment_footer, read_segment_header

PARTIAL_FILE_SUFFIX: Final = ".part"


class StagingDirectoryPaths:
    """Builds the paths in the staging directory, where files copied from another node wait until they are installed."""

    def __init__(self, files: FileSystem, data_dir: Path, offer: CopyManifest) -> None:
        self._files = files
        self._cluster_id = offer.cluster_id
        self.path = data_dir / COPY_STAGING_DIRECTORY
        self.state = self.path / ROCKSDB_DIRECTORY
        self.offer = self.path / "offer"
        self.complete = self.path / "complete"

    def partial_segment_path(self, piece: OfferedSegment) -> Path:
        """Return the temporary `.part` path to which a Raft log segment file is written while it is being copied from
        another node.
        """
        header = piece.header
        return self.path / f"{self._cluster_id:x}-{header.segment_id.hex()}-{header.version}{PARTIAL_FILE_SUFFIX}"

    def verified_segment_path(self, piece: OfferedSegment) -> Path:
        """Return the path in the staging directory that a Raft log segment file gets once it has been completely copied
        from another node and verified.
        """
        return self.partial_segment_path(piece).with_suffix(f".{piece.stop}.{piece.name}")

    def list_verified_segments(self) -> list[OfferedSegment]:
        """List the Raft log segment files in the staging directory that were completely copied from another node and
        verified, newest first. This call blocks.
        """
        files, found = self._files, []
        for path in self.path.glob("*.*.*.segment"):
            _, stop, name = path.name.split(".", 2)
            with suppress(StorageError, ValueError), open_descriptor(files, path) as fd:
                header = read_segment_header(files, fd, Path(name))
                piece = OfferedSegment(header=header, stop=int(stop), size=files.size(fd))
                if self.verified_segment_path(piece) == path and read_segment_footer(files, fd) is not None:
                    found.append(piece)
        return sorted(found, key=lambda piece: (-piece.stop, piece.size))


def read_copy_manifest_file(path: Path) -> CopyManifest | None:
    """Read a saved list of the files that another node offered for copying, or return None if the saved file is missing
    or incomplete. This call blocks.
    """
    try:
        return CopyManifest.decode(path.read_bytes())
    except FileNotFoundError, StorageError:
        return None
