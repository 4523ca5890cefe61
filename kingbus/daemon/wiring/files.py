"""Constructs what watches a node's files and applies their changes."""

from collections.abc import Iterator
from dataclasses import replace

from kingbus.admin.service.operations import AdminOperationRegistry
from kingbus.base.problems import Problem
from kingbus.base.threads import BlockingCallRunner
from kingbus.daemon.channels import ChannelManager
from kingbus.daemon.configured.file_offers import FileOffers, Topic
from kingbus.daemon.configured.node_files import FileWatcher, NodeFiles
from kingbus.daemon.configured.reload import PasswordReloader
from kingbus.daemon.configured.source_topic import SourcePasswordTopic, SourceTopic, password_subject
from kingbus.daemon.configured.user_topic import UserTopic
from kingbus.daemon.startup.start import OpenedNode
from kingbus.daemon.wiring.consensus import ConsensusComponents
from kingbus.daemon.wiring.security import SecurityComponents


class FileComponents:
    """Builds the topics that the files describe, and keeps the channels' password trackers up to date."""

    def __init__(
        self,
        opened: OpenedNode,
        runner: BlockingCallRunner,
        *,
        consensus: ConsensusComponents,
        security: SecurityComponents,
        channels: ChannelManager,
        reloading: PasswordReloader,
        operations: AdminOperationRegistry,
    ) -> None:
        self._options = opened.options
        self._channels = channels
        self._reloading = reloading
        self._taken: NodeFiles | None = None
        self._sources = SourceTopic(channels.channels_by_name)
        topics: list[Topic] = [
            self._sources,
            UserTopic(state=consensus.view.state, users=lambda: operations.users),
            SourcePasswordTopic(channels.channels_by_name),
        ]
        self.offers = FileOffers(
            FileWatcher(opened.options),
            topics,
            on_look=self._update_passwords,
            node=consensus.node,
            relays=opened.relay_state_machine,
            keys=security.cluster_key_distributor,
            transport=consensus.transport,
            runner=runner,
        )
        security.rotation.resealers.append(self.offers.changes.reseal_notes)

    def problems(self) -> Iterator[Problem]:
        """Yield the sources in which a command has overruled the files."""
        return self._sources.find_differences(self.offers.is_settled)

    def _update_passwords(self, files: NodeFiles) -> None:
        for channel in self._channels.list_channels():
            channel.source_password.set_noted(self.offers.is_settled(password_subject(channel.name)))
        if files is not self._taken:
            self._taken = files
            options = replace(self._options, config=files.config, credentials=self._reloading.follow(files))
            for channel in self._channels.list_channels():
                channel.notice_files(options)
