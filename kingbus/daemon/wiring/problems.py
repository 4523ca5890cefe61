"""Collects the problems that this node reports about itself in the status."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from kingbus.admin.health.member_warnings import warn_if_redundancy_lost, warn_if_reserve_size_too_small
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.texts import format_and_n_more_suffix
from kingbus.daemon.authentication import ClusterAuthRequirementTracker
from kingbus.daemon.capacity import StorageCapacity
from kingbus.daemon.channels import ChannelManager
from kingbus.daemon.configured.initial import ConfiguredChannelCreator
from kingbus.daemon.startup.start import OpenedNode
from kingbus.daemon.wiring.consensus import ConsensusComponents
from kingbus.daemon.wiring.files import FileComponents
from kingbus.relay.state.source_variables import SecureTransport, get_secure_transport

_READERS_NAMED_MAX: Final = 5


class ProblemSource(Protocol):
    """A component of the node that reports problems."""

    def problems(self) -> Iterable[Problem]:
        """Return the component's current problems."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeProblemCollector:
    """Collects the problems that this node's components report, for `kingbus status`."""

    opened_node: OpenedNode
    consensus: ConsensusComponents
    auth_requirement_tracker: ClusterAuthRequirementTracker
    of_security: Sequence[ProblemSource]
    of_process: Sequence[ProblemSource]
    of_features: Sequence[Callable[[], Iterable[Problem]]]
    storage_capacity: StorageCapacity
    configured_channels: ConfiguredChannelCreator
    files: FileComponents
    channels: ChannelManager

    def collect_problems(self) -> Iterator[Problem]:
        """Yield this node's problems, in the order in which the status shows them."""
        is_protected = self.auth_requirement_tracker.latest_required_credentials()[1].required
        yield from self.opened_node.options.config.problems(is_protected=is_protected)
        yield from self._find_lone_founder()
        yield from self.consensus.comparer.problems()
        yield from self.opened_node.store.problems
        if damage := self.opened_node.store.corruption_message:
            yield Problem(code=ProblemCode.LOG_DAMAGED, text=damage)
        if damage := self.opened_node.database.corruption_message or self.consensus.reopening.damage:
            yield Problem(
                code=ProblemCode.LOG_DAMAGED,
                text=f"the member's index database is damaged and its index is being replaced: {damage}",
            )
        for source in self.of_security:
            yield from source.problems()
        yield from self._clear_text_reader_problems()
        for source in self.of_process:
            yield from source.problems()
        yield from self._find_disk_space_problems()
        is_forced = bool(self.opened_node.bootstrap_result.identity.former_ids)
        if is_forced and (too_few := warn_if_redundancy_lost(self.consensus.view.cluster())):
            yield Problem(code=ProblemCode.NO_REDUNDANCY, text=too_few)
        for problems in self.of_features:
            yield from problems()
        yield from self.files.offers.problems()
        yield from self.files.problems()
        yield from self._channel_problems()

    def _find_lone_founder(self) -> Iterator[Problem]:
        """Warn of a file that would found a second cluster. Without a source there, that cluster would pull nothing."""
        options, watched = self.opened_node.options, self.files.offers.watcher.files
        config = watched.config if watched is not None else options.config
        has_source = any(each and each.addresses for each in (config.source, *(e.source for e in config.channels)))
        if config.founds_alone and has_source and not options.is_standalone and len(self.consensus.view.cluster()) > 1:
            text = (
                "its initial-cluster names no other member, so without its data volume it would found a second "
                "cluster, and pull from the source"
            )
            yield Problem(code=ProblemCode.FOUNDS_ALONE, text=text)

    def _clear_text_reader_problems(self) -> Iterator[Problem]:
        readers = {
            f"{each.user}@{each.host}"
            for channel in self.channels.list_channels()
            if channel.server.ssl_context is not None
            and get_secure_transport(channel.relay.state.source) in {SecureTransport.ON, SecureTransport.POSTPONED}
            for each in channel.server.connections
            if each.dump is not None and not each.secured.tls_version
        }
        if readers:
            names = ", ".join(sorted(readers)[:_READERS_NAMED_MAX])
            more = format_and_n_more_suffix(len(readers) - _READERS_NAMED_MAX)
            text = f"the source demands TLS, but these readers use clear text: {names}{more}"
            yield Problem(code=ProblemCode.READERS_CLEAR_TEXT, text=text)

    def _find_disk_space_problems(self) -> Iterator[Problem]:
        if fault := self.storage_capacity.describe_disk_fault():
            code = ProblemCode.DISK_FULL if self.storage_capacity.is_disk_full else ProblemCode.DISK_STALLS
            yield Problem(code=code, text=fault)
        receivers = [each.receiver for each in self.channels.list_channels()]
        is_full = any(each.status().error_code == ProblemCode.RESERVE_FULL for each in receivers)
        if is_full and not self.storage_capacity.is_disk_full:
            text = "reserve-data-size is used up: the receiver is paused"
            yield Problem(code=ProblemCode.RESERVE_FULL, text=text)
        largest = max(each.source_max_binlog_size for each in receivers)
        if too_small := warn_if_reserve_size_too_small(
            self.consensus.view.cluster(), self.consensus.view.state().members, largest
        ):
            yield Problem(code=ProblemCode.RESERVE_SMALL, text=too_small)

    def _channel_problems(self) -> Iterator[Problem]:
        for text in self.configured_channels.removed_channel_warnings():
            yield Problem(code=ProblemCode.MEMBER_WARNS, text=text)
        channels = self.channels.list_channels()
        for channel in channels:
            yield from channel.problems()
        # Remove duplicates, because named channels share their connection limits and each would report the same
        # problem.
        yield from dict.fromkeys(each for channel in channels for each in channel.server.problems())
