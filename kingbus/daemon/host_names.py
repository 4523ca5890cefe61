"""Looks up the host names that this node may need later, and reports trouble with look-ups.

A follower does not connect to candidates or to the webhook. It must still know their addresses, because it may become
the leader while no name server answers.
"""

from collections.abc import Iterator
from typing import Final

from kingbus.base.membership.member import STANDALONE_DOMAIN
from kingbus.base.net import resolver
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.tasks import sleep_until_changed
from kingbus.daemon.cluster_view import ClusterView
from kingbus.daemon.config.model import Config

_LIST_EVERY_SECONDS: Final = 0.5


class HostNames:
    """Tells the resolver which names are in the configuration and in the cluster's state."""

    def __init__(self, config: Config, view: ClusterView) -> None:
        self._config = config
        self._view = view

    async def run(self) -> None:
        kept: set[str] | None = None
        while True:
            changed = self._view.next_raft_change()
            if (places := {*self._needed_places(), *self._other_places()}) != kept:
                resolver.keep("node", places)
                resolver.note_site("node", self._needed_places())
                kept = places
            await sleep_until_changed(changed, _LIST_EVERY_SECONDS)

    def problems(self) -> Iterator[Problem]:
        for text in resolver.troubles(self._needed_places()):
            yield Problem(code=ProblemCode.NAME_LOOKUP, text=text)

    def _needed_places(self) -> Iterator[str]:
        """Yield the URLs of the members, and the addresses of the database servers."""
        for member in self._view.cluster():
            yield from (url for url in member.peer_urls if STANDALONE_DOMAIN not in url)
        for state in self._view.channel_states():
            if state.source_config is not None:
                yield from state.source_config.addresses
            if state.choice is not None:
                yield state.choice.address
                yield from (each.address for each in state.choice.instances)

    def _other_places(self) -> Iterator[str]:
        """Yield the URLs whose names need not resolve here, as behind an HTTP proxy."""
        for member_id, attributes in self._view.state().members.items():
            if member_id in self._view.cluster():  # The state also has those of removed members.
                yield from attributes.admin_urls
        if self._config.events is not None:
            yield self._config.events.webhook
        if self._config.archive is not None:
            yield self._config.archive.endpoint
