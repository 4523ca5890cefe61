"""What the features add to a node. Without a feature, each of these is empty or does nothing."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass, field

import trio

from kingbus.admin.channels.channel import ChannelArchive
from kingbus.admin.channels.part import ChannelPart
from kingbus.admin.channels.source import SourceOperations
from kingbus.admin.journal.writer import SourceStory, tell_plain_story
from kingbus.admin.status.node_health import StatusAdditions
from kingbus.admin.users.capture_checks import TableFinder, find_no_tables
from kingbus.base.problems import Problem
from kingbus.relay.replicas.server.context import BinlogDumpRunner
from kingbus.relay.replicas.server.served_properties import ClientVisibleProperties

type _AsgiApp = Callable[..., Awaitable[None]]


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchiveHooks:
    """The hooks through which the binlog archive plugs into the default channel. No other channel has an archive.

    `wrap_dumper` wraps the function that streams binlogs to a replica, so that archived files are served too.
    `list_non_replica_readers` lists readers of binlog files other than replicas, such as the archiver, whose files must
    not be purged. `urge` and `before_purge` are called by the `BinlogPurger`.
    """

    archive: ChannelArchive | None = None
    wrap_dumper: Callable[[BinlogDumpRunner, ClientVisibleProperties], BinlogDumpRunner] = lambda dumper, _: dumper
    list_non_replica_readers: Callable[[], Iterable[tuple[str, str]]] = tuple
    urge: Callable[[], str] = str
    before_purge: Callable[[int], Awaitable[None]] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class SqlSourceChange:
    """CHANGE REPLICATION SOURCE TO, as `Additions.around_request` gets it. `addresses` has the new one, if any."""

    channel: str
    addresses: Sequence[str]


@dataclass(eq=False, slots=True, kw_only=True)
class Additions:
    """A feature fills these in when it joins; see `daemon.features`."""

    subjects: list[object] = field(default_factory=list)
    """Objects whose decorated methods are operations; see `common.operation`."""
    channel_parts: list[Callable[[SourceOperations], ChannelPart]] = field(default_factory=list)
    """Each builds one part of every channel."""
    tasks: dict[str, Callable[[], Awaitable[None]]] = field(default_factory=dict)
    """Side tasks, by name. One that fails is started again."""
    steps: dict[str, Callable[[], Awaitable[None]]] = field(default_factory=dict)
    """Steps of the reconcile loop, by name."""
    problems: list[Callable[[], Iterable[Problem]]] = field(default_factory=list)
    """Each lists problems of this node."""
    status: StatusAdditions = field(default_factory=StatusAdditions)
    http_tasks: dict[str, Callable[[trio.Event], Awaitable[None]]] = field(default_factory=dict)
    """Side tasks that run beside the HTTP servers, and end when the event is set."""
    around_metrics_port: Callable[[_AsgiApp], _AsgiApp] = lambda app: app
    """Wraps the application of the metrics port, to answer further requests there."""
    around_request: Callable[[object, bool], AbstractAsyncContextManager[None]] = lambda *_: nullcontext()
    """Surrounds a client's request to the leader, at the node that was asked. Gets the body, and whether an
    administrator sent it.
    """
    tell_source_story: SourceStory = tell_plain_story
    find_tables: TableFinder = find_no_tables
    archive: ArchiveHooks = field(default_factory=ArchiveHooks)
