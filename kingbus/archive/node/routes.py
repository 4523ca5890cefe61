"""The admin API routes that show and verify the binlog archive.
`kingbus.archive.node.checks` does the actual verification.
"""

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING, Any, Final

import trio

from kingbus.admin.api import replies, schema
from kingbus.admin.api.errors import ConflictError, NotFoundError, UnavailableError
from kingbus.admin.channels.channel import Channel
from kingbus.admin.common import views
from kingbus.admin.common.operation import WRITE_ROUTE_ERROR_STATUSES, ForwardedLeaderOperation, Route
from kingbus.admin.files.file_list import BinlogFileLister
from kingbus.archive.errors import ArchiveError
from kingbus.base.errors import KingbusError
from kingbus.relay.accounts.roles import AdminApiRole

if TYPE_CHECKING:
    from kingbus.archive.node.checks import ArchiveVerifier

ARCHIVE_PROGRESS_PATH: Final = "/internal/archive/end"
ARCHIVE_PROGRESS_CALL_SECONDS_MAX: Final = 1.0


class ArchiveOperations:
    """The admin operations that show and verify the archive, the copy of closed binlog files outside the cluster.

    `checks` is None if no archive is configured. `attempt` sends one request to the leader, like
    `LeaderRequestForwarder.try_forward_once`.
    """

    TAG = "binlog"

    def __init__(
        self,
        *,
        channel: Callable[[str], Channel],
        checks: ArchiveVerifier | None,
        attempt: Callable[..., Awaitable[tuple[bool, Any]]],
    ) -> None:
        self._channel = channel
        self._checks = checks
        self._attempt = attempt
        self._lists = BinlogFileLister()

    @Route(
        "GET",
        "/archive",
        name="archive",
        role=AdminApiRole.READ,
        summary="Show the status of the binlog archive, or null if none is configured",
    )
    async def status(self) -> replies.ArchiveData | None:
        """Return the status of the binlog archive, or None if none is configured. If this node is not the one that
        uploads, ask the Raft leader for the latest recoverable time and GTID set.
        """
        archive = self._channel("").archive
        if archive is None:
            return None
        status = views.describe_archive_status(archive)
        if status.files_missing and self._checks is not None:
            status.backup_after_gap = self._checks.find_backup_with_purged_gtids()
        if not status.archiving:
            with contextlib.suppress(KingbusError), trio.move_on_after(ARCHIVE_PROGRESS_CALL_SECONDS_MAX):
                _, end = await self._attempt("GET", ARCHIVE_PROGRESS_PATH, None, wait=False)
                if isinstance(end, dict):
                    status = status.model_copy(update=end)
        return status

    @ForwardedLeaderOperation("GET", ARCHIVE_PROGRESS_PATH)
    def end(self) -> dict[str, Any] | None:
        """Return the latest time and GTID set to which a database can be recovered from the binlog archive, or None if
        no archive is configured.
        """
        archive = self._channel("").archive
        return views.describe_latest_recoverable_point(archive) if archive is not None else None

    @Route("GET", "/archive/files", role=AdminApiRole.READ, summary="The files in the archive", error_statuses=(503,))
    def archived(self) -> AsyncIterator[Sequence[replies.ArchivedFileData]]:
        if (archive := self._channel("").archive) is not None:
            archive.require_key()
        return self._lists.list_archived_files(archive)

    @Route(
        "POST",
        "/archive/verify",
        role=AdminApiRole.OPERATE,
        summary="Check the binlog archive's catalogue for faults",
        error_statuses=(409, 503),
        is_read_only_post=True,
    )
    async def verify_archive(self) -> replies.ArchiveToVerifyData:
        """List the archived binlog files, with the faults that can be found without reading the files' contents. Raises
        UnavailableError if the archive cannot be reached.
        """
        checks = self._require_archive_checks()
        # Only a node with an archive has loaded this module, and an upgrade may have replaced its file since the start.
        from kingbus.archive.files.verify import list_accepted_gaps

        try:
            files, faults = await checks.files()
        except ArchiveError as error:
            raise UnavailableError(str(error), hint=error.hint) from error
        return replies.ArchiveToVerifyData(
            files=[replies.ArchivedSizeData(name=file.row.served_name, size=file.size) for file in files],
            faults=[replies.ArchiveFaultData(**asdict(fault)) for fault in faults],
            gaps=[
                replies.AcceptedGapData(file=name, missing_before=gtids) for name, gtids in list_accepted_gaps(files)
            ],
        )

    @Route(
        "POST",
        "/archive/verify/file",
        role=AdminApiRole.OPERATE,
        summary="Read and check a part of an archived file",
        error_statuses=WRITE_ROUTE_ERROR_STATUSES,
        is_read_only_post=True,
    )
    async def verify_file(self, request: schema.VerifyArchivedFile) -> replies.VerifiedPartData:
        """Read one part of an archived binlog file and verify its checksums. Raises NotFoundError for an unknown file
        or part, and UnavailableError if the archive cannot be read.
        """
        try:
            found = await self._require_archive_checks().check(request.file, request.chunk)
        except ArchiveError as error:
            raise UnavailableError(str(error), hint=error.hint) from error
        if found is None:
            raise NotFoundError(
                f"the binlog file {request.file} is not in the archive, or has no chunk number {request.chunk}"
            )
        return replies.VerifiedPartData(size=found.size, next_chunk=found.next_chunk, problem=found.problem or None)

    def _require_archive_checks(self) -> ArchiveVerifier:
        if self._checks is None:
            raise ConflictError("no archive is configured")
        return self._checks
