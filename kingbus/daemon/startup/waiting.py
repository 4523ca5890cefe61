"""Runs a node that has no log until it may found or join a cluster. `cluster.node.admission` decides that.

Meanwhile the node writes nothing, and its peer port answers only invitations and other empty nodes. An ordinary start
passes through here unnoticed. A node that has to wait longer logs why, opens its other ports, and reports `ready`. A
data directory that belongs to no member is only looked at, and not created, locked or changed.
"""

import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import trio

from kingbus.base import log
from kingbus.base.errors import ConfigError, KingbusError
from kingbus.base.files import folder_exists
from kingbus.base.membership.cluster import Cluster
from kingbus.base.net.sockets import open_listening_socket
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.node.admission import Admission, Wait, WaitKind
from kingbus.cluster.node.bootstrap import BootstrapConfig, BootstrapResult, JoinDecision, NewClusterDecision
from kingbus.cluster.node.discovery import fetch_cluster_info
from kingbus.cluster.node.inquiry import Inquiry
from kingbus.cluster.node.invitation import InvitationListener
from kingbus.cluster.storage.directory import NodeIdentity
from kingbus.cluster.storage.layout import (
    IDENTITY_FILE,
    MEMBERS_AT_JOIN_FILE,
    NODE_REMOVED_MARKER_FILE,
    RAFT_LOG_DIRECTORY,
    RESTORE_IN_PROGRESS_MARKER_FILE,
)
from kingbus.daemon.config.loading import load
from kingbus.daemon.features import load_features
from kingbus.daemon.identity import draw_log_id
from kingbus.daemon.startup.listed_join import ask_to_be_added
from kingbus.daemon.startup.options import NodeOptions
from kingbus.daemon.startup.replacement import invitation_listen_seconds
from kingbus.daemon.tls.peer_tls import PeerTlsConnector

_log = log.get_logger("daemon")

UNNOTICED_SECONDS = 2.5
"""How long a start may wait, beyond listening for invitations, before the node says that it waits."""
REMINDER_SECONDS = 60.0
FILE_POLL_SECONDS = 2.0

POLL_SECONDS = 0.25
QUIET_SECONDS = 3.0
_SIGNS_OF_A_MEMBER = (
    IDENTITY_FILE,
    MEMBERS_AT_JOIN_FILE,
    NODE_REMOVED_MARKER_FILE,
    RAFT_LOG_DIRECTORY,
    RESTORE_IN_PROGRESS_MARKER_FILE,
)


class DirectoryFilledError(KingbusError):
    """The blank data directory got a member's files while the node waited, so the start begins again."""


class FoundersChangedError(KingbusError):
    """The file of a founder with `apply-changes` lists other founders now, so the start begins again with `options`."""

    def __init__(self, options: NodeOptions) -> None:
        super().__init__("initial-cluster has changed while this node waited for the other founders")
        self.options = options


@dataclass(frozen=True, slots=True, kw_only=True)
class WaitingNode:
    """What a waiting node knows of itself. `member_id` is 0 if unknown, and only a founder has `founders`."""

    name: str
    member_id: int
    founders: Cluster | None
    current_wait: Callable[[], Wait]


class WaitingRoom:
    """The life of a process before it is a member. `serve` answers at the ports for operators and replicas."""

    def __init__(
        self, runner: BlockingCallRunner, serve: Callable[[WaitingNode, NodeOptions], Awaitable[None]]
    ) -> None:
        self._runner = runner
        self._serve = serve

    async def wait(
        self,
        options: NodeOptions,
        config: BootstrapConfig,
        decision: NewClusterDecision | JoinDecision,
        identity: NodeIdentity | None = None,
    ) -> BootstrapResult:
        """Return how the node starts, however long that takes. Raises DirectoryFilledError, and as `Admission`."""
        address, path = options.peer_listen_address, options.config.data_dir
        listen_seconds = 0.0 if address is None else invitation_listen_seconds(address)
        admission = Admission(config, decision, identity, nonce=draw_log_id(), listen_seconds=listen_seconds)
        security = PeerTlsConnector(None)
        ask = partial(fetch_cluster_info, name=config.name, dial=security.dial)
        inquiry = Inquiry(admission, ask=ask, dial=security.dial)
        visitors = InvitationListener(config.name, security, invited=admission.note_invitation)
        inquiry.answer_at(visitors.transport)
        was_blank = await self._runner(is_blank, path)
        notice = _Notice()
        founders, member_id = None, identity.member_id if identity is not None else 0
        if isinstance(decision, NewClusterDecision):
            founders, member_id = decision.cluster, decision.member.id
        node = WaitingNode(name=config.name, member_id=member_id, founders=founders, current_wait=notice.current)

        changes: list[FoundersChangedError] = []

        async def answer_peers() -> None:
            assert address is not None
            with open_listening_socket(address, what="peer-url") as opened:
                async with opened.listener() as listener:
                    await visitors.serve(listener)

        async def watch_directory() -> None:
            await wait_until_filled(path, self._runner)
            nursery.cancel_scope.cancel()

        async def watch_file() -> None:
            while not changes:
                await trio.sleep(FILE_POLL_SECONDS)
                found = await self._runner(_read_other_founders, options)
                # A node that has heard of a cluster must not forget that by beginning again.
                if found is not None and admission.may_found:
                    changes.append(FoundersChangedError(found))
            nursery.cancel_scope.cancel()

        def report(wait: Wait) -> None:
            admission.has_unknown_callers = visitors.was_contacted_by_member
            admission.other_name = visitors.other_name
            if trio.current_time() >= noticed_at and notice.update(wait):
                nursery.start_soon(self._serve, node, options)

        prepared = None
        async with trio.open_nursery() as nursery:
            if address is not None:
                nursery.start_soon(answer_peers)
            if was_blank:
                nursery.start_soon(watch_directory)
            if config.joins_by_itself:
                nursery.start_soon(ask_to_be_added, options.config, admission, visitors.transport, self._runner)
            if config.joins_by_itself and was_blank:
                nursery.start_soon(watch_file)
            for feature in load_features():
                if feature.watch_founding is not None and admission.may_found:
                    await nursery.start(feature.watch_founding, options, admission)
            noticed_at = trio.current_time() + listen_seconds + UNNOTICED_SECONDS
            prepared = await inquiry.run(report)
            nursery.cancel_scope.cancel()
        if changes:
            raise changes[0]
        if prepared is None or (was_blank and not await self._runner(is_blank, path)):
            raise DirectoryFilledError(f"{path} is no longer empty", hint="Start the node again.")
        return prepared

    async def stand_aside(self, options: NodeOptions, reason: str, until: Callable[[], Awaitable[None]]) -> None:
        """Wait for work on the data directory, and answer meanwhile, or a liveness probe would end that work too."""
        wait = Wait(kind=WaitKind.DIRECTORY, text=reason, action="The node then starts by itself.")
        _log.info(wait.text, hint=wait.action)
        node = WaitingNode(name=options.config.name, member_id=0, founders=None, current_wait=lambda: wait)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._serve, node, options)
            await until()
            nursery.cancel_scope.cancel()


def _read_other_founders(options: NodeOptions) -> NodeOptions | None:
    """Return the options with the file's present `initial-cluster`, or None if that is unchanged or unknown. Blocks."""
    if options.config_file is not None:
        with suppress(ConfigError):
            if (founders := load(options.config_file).initial_cluster) != options.config.initial_cluster:
                return replace(options, config=options.config.model_copy(update={"initial_cluster": founders}))
    return None


class _Notice:
    """The reason for waiting that operators see. It is logged when it changes, and as a reminder."""

    def __init__(self) -> None:
        self._wait: Wait | None = None
        self._logged_at = 0.0

    def current(self) -> Wait:
        assert self._wait is not None
        return self._wait

    def update(self, wait: Wait) -> bool:
        """Take the latest reason, and return whether it is the first."""
        before, self._wait = self._wait, wait
        if wait != before or trio.current_time() >= self._logged_at + REMINDER_SECONDS:
            self._logged_at = trio.current_time()
            _log.warning(wait.text, hint=wait.action)
        return before is None


def is_blank(path: Path) -> bool:
    """Return whether the node could begin a log at `path`, and nobody has. Blocks.

    A place that cannot be written is not blank, so that opening it reports the error at once.
    """
    nearest = next(each for each in (path, *path.absolute().parents) if os.access(each, os.F_OK))
    is_usable = folder_exists(nearest) and os.access(nearest, os.W_OK | os.X_OK)
    return is_usable and not any(os.access(path / name, os.F_OK) for name in _SIGNS_OF_A_MEMBER)


async def wait_until_filled(path: Path, runner: BlockingCallRunner) -> None:
    """Return when the directory is no longer blank, as after its volume was mounted."""
    while await runner(is_blank, path):  # noqa: ASYNC110  # a mount causes no event
        await trio.sleep(POLL_SECONDS)


async def wait_until_quiet(path: Path, runner: BlockingCallRunner) -> None:
    """Return when no restore is under way and no file has changed for a while. Half a copy must not be opened."""
    before = None
    while (now := await runner(_list_files, path)) != before or path / RESTORE_IN_PROGRESS_MARKER_FILE in now:
        before = now
        await trio.sleep(QUIET_SECONDS)


def _list_files(path: Path) -> dict[Path, int]:
    found = {}
    for folder, _, names in os.walk(path):
        for file in (Path(folder, name) for name in names):
            with suppress(OSError):
                found[file] = file.stat().st_ctime_ns
    return found
