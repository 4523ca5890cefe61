"""The admin operations for registered database backups. The archive keeps the binlog files that are needed to roll each
registered backup forward. For that, a backup must contain the transactions that neither log nor archive has.
"""

import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Final

import trio
from pydantic import BeforeValidator, Field

from kingbus.admin.api.errors import BadRequestError, ConflictError, NotFoundError
from kingbus.admin.api.schema import GTID_SET_CHARACTERS_MAX, Body, Data, time_text
from kingbus.admin.common.operation import LeaderRoute, LostReplyRetryRule, Route
from kingbus.admin.common.proposals import propose
from kingbus.base.gtid_texts import SWITCH_GTIDS_ON_HINT, describe_need_for_gtids
from kingbus.base.log import get_logger
from kingbus.base.pb.command_pb2 import BackupNote, Command
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError
from kingbus.mysql.binlog.mariadb_gtid import is_mariadb_domain_server_key
from kingbus.mysql.servers.copies import Losses, select_needless_gtids
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.backups import BACKUP_NAME_PATTERN, RegisteredBackup, describe_exceeded_backup_limit
from kingbus.relay.state.relay_state import RelayState
from kingbus.relay.state.source_variables import gtids_by_position

if TYPE_CHECKING:
    from kingbus.archive.node.checks import ArchiveVerifier


BACKUPS_PER_CHUNK: Final = 50
"""How many backups are formatted at a time. The number is small because GTID sets may be long."""

_log = get_logger("admin")


def build_needed_gtids_lister(state: RelayState, purged: GtidSet) -> Callable[[GtidSet], GtidSet]:
    """Return a function that tells which transactions a backup with a given set must contain to be rolled forward.

    `purged` has those that neither log nor archive can serve. The function may be called in a thread.
    """
    losses = Losses(state.accepted_lost_gtids, state.copies)
    # A recovery cannot start from before a change to GTIDs, which has also waived what such a backup lacks.
    early = gtids_by_position(state.source)
    return lambda backup: purged.subtract(select_needless_gtids(losses, backup)).union(early)


def _validate_backup_name(value: object) -> str:
    if not isinstance(value, str) or not BACKUP_NAME_PATTERN.fullmatch(value):
        raise ValueError("must be 1 to 64 letters, digits and ._:@/+- without spaces")
    return value


BackupName = Annotated[str, BeforeValidator(_validate_backup_name)]


class NoteBackup(Body):
    """A request to register a database backup with its GTID set, so that the archive keeps the binlog files needed to
    roll it forward. A registered backup of the same name is replaced.
    """

    name: BackupName
    gtids: Annotated[str, Field(min_length=1, max_length=GTID_SET_CHARACTERS_MAX)]


class ForgetBackup(Body):
    """A request to unregister a database backup, so that the archive no longer keeps the binlog files needed to roll
    that backup forward.
    """

    name: BackupName


class BackupData(Data):
    """A database backup that an operator has registered, with its GTID set and the time of registration.

    `complete` is true if the relay or its binlog archive still has every transaction needed to roll the backup forward.
    `warning` is set only in the reply to the registration, if the archive has not recorded the backup yet.
    """

    name: str
    gtids: str
    time: str | None
    complete: bool
    warning: str | None = None


@dataclass(eq=False, kw_only=True)
class BackupOperations:
    """The admin operations that list, register and unregister database backups, for which the binlog archive retains
    files.

    `backups_changed` copies the list of backups to the archive, and returns a warning if that fails. `backups_changed`
    and `checks` are None if no archive is configured.
    """

    TAG = "backups"

    node: RaftDriver
    relays: RelayStateMachine
    checks: ArchiveVerifier | None
    backups_changed: Callable[[], Awaitable[str]] | None

    @Route("GET", "/backups", role=AdminApiRole.READ, summary="The backups")
    async def list_backups(self) -> AsyncIterator[Sequence[BackupData]]:
        """Yield the registered backups sorted by name, in batches because their GTID sets may be long."""
        noted, checks = sorted(self.relays.state.backups.items()), self.checks
        purged = self.relays.state.purged if checks is None else checks.purged()
        list_needed = build_needed_gtids_lister(self.relays.state, purged)
        for at in range(0, len(noted), BACKUPS_PER_CHUNK):
            some = noted[at : at + BACKUPS_PER_CHUNK]
            yield await trio.to_thread.run_sync(describe_backups, some, list_needed)

    async def _list_backups_with_warning(self, request: NoteBackup, result: str) -> AsyncIterator[Sequence[BackupData]]:
        """Build the reply to a backup's registration: all registered backups, in batches. If the leader could not copy
        the backup list to the archive, its warning (`result`) is attached to the new backup.
        """
        update = {"warning": result or None}
        async for some in self.list_backups():
            yield [each.model_copy(update=update) if each.name == request.name else each for each in some]

    @LeaderRoute(
        "POST",
        "/backups",
        role=AdminApiRole.OPERATE,
        summary="Register a backup",
        audit_words="register/registered a backup",
        description="The archive then keeps every binlog file that is needed to roll the "
        "backup forward. A registered backup of the same name is replaced.",
        build_reply_method=_list_backups_with_warning,
    )
    async def note(self, request: NoteBackup) -> str:
        """Register a database backup and its GTID set, so that the archive keeps the binlog files needed to roll it
        forward.

        Raises BadRequestError for an invalid GTID set, and ConflictError if the backup is from an unrelated server or
        the limit on backups is reached.
        """
        state = self.relays.state
        if not state.executed and state.source_config is not None and state.source_config.mode == FILE_POSITION_MODE:
            raise ConflictError(describe_need_for_gtids("noting a backup"), hint=SWITCH_GTIDS_ON_HINT)
        try:
            gtids = GtidSet.parse(request.gtids)
        except MalformedGtidSetError as error:
            raise BadRequestError(f"gtids must be a GTID set: {error}") from None
        if not gtids:
            raise BadRequestError("gtids must be a GTID set with the backup's transactions, but it is empty")
        if not _gtid_origin_servers(gtids) & _gtid_origin_servers(state.executed):
            raise ConflictError(
                "the backup has no transaction of this relay's source, so it seems to come from an unrelated server",
                hint="kingbus source status shows what the relay has executed",
            )
        note = BackupNote(name=request.name, gtids=gtids.encode(), time=int(time.time()))
        if reason := describe_exceeded_backup_limit(state.backups, note):
            raise ConflictError(reason, hint="unregister backups that are no longer needed: kingbus backup forget NAME")
        warning = await self._store_backup(note)
        _log.info("backup registered", backup=request.name)
        return warning

    @LeaderRoute(
        "DELETE",
        "/backups",
        role=AdminApiRole.OPERATE,
        summary="Forget a backup",
        audit_words="remove/removed a backup from the list",
        build_reply_method=list_backups,
        retry_rule=LostReplyRetryRule(
            already_done_http_status=404,
            is_done=lambda applied, body: body["name"] not in applied.cluster_wide_state.backups,
        ),
    )
    async def forget(self, request: ForgetBackup) -> str:
        """Unregister a database backup, so that the archive no longer retains binlog files for rolling it forward.
        Raises NotFoundError for an unknown name.
        """
        if request.name not in self.relays.state.backups:
            raise NotFoundError(f"no such backup: {request.name}", hint="kingbus backup list")
        note = BackupNote(name=request.name, forgotten=True)
        await self._store_backup(note)
        _log.info("backup forgotten", backup=request.name)
        return ""

    async def _store_backup(self, note: BackupNote) -> str:
        await propose(self.node, self.relays.state, Command(backup_note=note))
        return await self.backups_changed() if self.backups_changed is not None else ""


def _gtid_origin_servers(gtids: GtidSet) -> set[bytes]:
    """Return the server UUIDs that occur in a GTID set. For MariaDB, return the replication domains instead, because a
    GTID position names only the last server that wrote to each domain.
    """
    return {uuid[:-4] if is_mariadb_domain_server_key(uuid) else uuid for uuid in gtids.uuids()}


def describe_backups(
    noted: Sequence[tuple[str, RegisteredBackup]], list_needed: Callable[[GtidSet], GtidSet]
) -> list[BackupData]:
    """Build the admin API's list of registered database backups. A backup is `complete` if it contains what
    `list_needed` returns for its set: transactions that are no longer available from the relay or its binlog archive.
    """
    return [
        BackupData(
            name=name,
            gtids=str(each.gtids),
            time=time_text(each.time),
            complete=each.contains_gtids(list_needed(each.gtids)),
        )
        for name, each in noted
    ]
