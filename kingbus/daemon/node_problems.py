"""Collects the problems that this node reports about itself in the status."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Protocol

from kingbus.daemon.authentication import ClusterAuthentication
from kingbus.daemon.capacity import Capacity
from kingbus.daemon.channel_view import ChannelView
from kingbus.daemon.cluster_view import ClusterView
from kingbus.daemon.configured.initial import ConfiguredChannels
from kingbus.daemon.reopening import Reopening
from kingbus.daemon.startup.start import OpenedNode
from kingbus.health.member_warnings import warn_if_redundancy_lost, warn_if_reserve_size_too_small
from kingbus.problems import OTHER, Problem


class ProblemSource(Protocol):
    """A component of the node that reports problems."""

    def problems(self) -> Iterable[Problem]:
        """Return the component's current problems."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeProblems:
    """Collects the problems of all components. A component that is not configured is None."""

    opened: OpenedNode
    view: ClusterView
    reopening: Reopening
    authentication: ClusterAuthentication
    security: Sequence[ProblemSource]
    side_tasks: ProblemSource
    webhook: ProblemSource | None
    capacity: Capacity
    archiving: ProblemSource | None
    configured_channels: ConfiguredChannels
    channels: ChannelView

    def all(self) -> Iterator[Problem]:
        """Yield this node's problems, in the order in which the status shows them."""
        is_protected = self.authentication.newest()[1].required
        yield from self.opened.options.config.problems(is_protected=is_protected)
        yield from self.authentication.problems()
        yield from self.opened.store.problems
        if damage := self.opened.store.damage:
            yield Problem(code="log-damaged", text=damage)
        if damage := self.opened.database.damage or self.reopening.damage:
            yield Problem(
                code="log-damaged",
                text="the member's index database is damaged and its index is being replaced: "
                f"{damage}",
            )
        for source in self.security:
            yield from source.problems()
        yield from self.side_tasks.problems()
        if self.webhook is not None:
            yield from self.webhook.problems()
        yield from self._space_problems()
        is_forced = bool(self.opened.prepared.identity.former_ids)
        if is_forced and (too_few := warn_if_redundancy_lost(self.view.cluster())):
            yield Problem(code="no-redundancy", text=too_few)
        if self.archiving is not None:
            yield from self.archiving.problems()
        yield from self._unencrypted_archive_problems()
        yield from self._channel_problems()

    def _unencrypted_archive_problems(self) -> Iterator[Problem]:
        config = self.opened.options.config
        if config.archive and not config.archive.encrypt and config.at_rest.encrypt != "none":
            text = "its log is encrypted, but the archive gets every row in clear text"
            yield Problem(code="archive-clear", text=text)

    def _space_problems(self) -> Iterator[Problem]:
        if fault := self.capacity.disk_fault():
            yield Problem(
                code="disk-full" if self.capacity.is_disk_full else "disk-stalls", text=fault
            )
        receivers = [each.receiver for each in self.channels.all()]
        is_full = any(each.status().error_code == "reserve-full" for each in receivers)
        if is_full and not self.capacity.is_disk_full:
            text = "reserve-data-size is used up: the receiver is paused"
            yield Problem(code="reserve-full", text=text)
        largest = max(each.source_binlog_size for each in receivers)
        if too_small := warn_if_reserve_size_too_small(
            self.view.cluster(), self.view.state().members, largest
        ):
            yield Problem(code="reserve-small", text=too_small)

    def _channel_problems(self) -> Iterator[Problem]:
        for text in self.configured_channels.differences():
            yield Problem(code=OTHER, text=text)
        channels = self.channels.all()
        for channel in channels:
            yield from channel.problems()
        # Remove duplicates, because named channels share their connection limits and each would
        # report the same problem.
        yield from dict.fromkeys(each for channel in channels for each in channel.server.problems())
