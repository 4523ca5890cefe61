"""Decides, once and in the log, that members must present certificates to each other.

Members announce that they use certificates. Once all of them do, the leader records in the log that
certificates are required. This module must not depend on sockets.
"""

from collections.abc import Awaitable, Callable, Collection, Iterator

from kingbus import log, metrics
from kingbus.admin.common.views import members_without_certificates
from kingbus.daemon.cluster_view import ClusterView
from kingbus.pb.command_pb2 import Command, MemberAttributes
from kingbus.problems import Problem
from kingbus.state.command import version_needed

_log = log.get_logger("daemon")

PEER_TLS_VERSION_MIN = version_needed(Command(member_attributes=MemberAttributes(peer_tls=True)))


class PeerTrust:
    """Tracks whether members must have certificates, and makes that a rule once all have them.

    `assumed` applies until the log has the rule. `require` proposes the rule, `renew` reopens the
    connections that have no certificates, and `remember` makes the next start assume the rule. A
    standalone node has no peers, and never proposes the rule.
    """

    def __init__(
        self,
        view: ClusterView,
        *,
        assumed: bool,
        require: Callable[[], Awaitable[None]],
        renew: Callable[[], None],
        remember: Callable[[], Awaitable[None]],
        is_standalone: bool = False,
    ) -> None:
        self._view = view
        self._is_standalone = is_standalone
        self._assumed = assumed
        self._require = require
        self._renew = renew
        self._remember = remember
        self._is_remembered = False
        self._is_used = self.is_required

    @property
    def is_required(self) -> bool:
        """Whether a member without a certificate is refused.

        Once true, this stays true, even if a snapshot takes the state back to the start of the log.
        """
        stored = self._view.state().peer_tls
        if stored is not None and stored.required:
            self._assumed = True
        return self._assumed

    def newcomers(self) -> Collection[int]:
        """Return the ids of members that have never taken part, and may lack the cluster key.

        Members that joined with a token are left out, because they received the key then.
        """
        known, cluster = self._view.state(), self._view.cluster()
        if self._view.applied() < cluster.index:
            # Treat no member as new, because after a snapshot the applied state does not yet show
            # who has taken part.
            return ()
        has_key = {token.used_by for token in known.join_tokens.values()}
        return {
            each.id
            for each in cluster
            if each.id not in known.members
            and each.name not in has_key
            and not self._view.has_heard(each.id)
        }

    def should_announce_tls(self, member_id: int) -> bool:
        """Return whether this member should announce in the log that it uses a certificate.

        A member does so only once all other members understand the announcement.
        """
        own, ids = (
            self._view.state().members.get(member_id),
            [each.id for each in self._view.cluster()],
        )
        if own is not None and own.peer_tls:
            return True
        return (
            all(each in self._view.state().members for each in ids)
            and self._view.state().lowest_version(ids) >= PEER_TLS_VERSION_MIN
        )

    def lacking(self) -> list[str]:
        """Return the names of the members that have no certificate."""
        return members_without_certificates(self._view.cluster(), self._view.state())

    def problems(self) -> Iterator[Problem]:
        """Yield a problem if any members run a version that cannot encrypt peer traffic."""
        known = self._view.state().members
        old = [
            each.name
            for each in self._view.cluster()
            if each.id in known and known[each.id].command_version < PEER_TLS_VERSION_MIN
        ]
        if old:
            text = f"what is sent to {', '.join(old)} is not encrypted: upgrade every member"
            yield Problem(code="not-encrypted", text=text)

    async def step(self) -> None:
        """Make TLS certificates mandatory between members once every member has one.

        The leader proposes that rule. Once the rule is applied, each member reopens its connections
        that have no certificate.
        """
        metrics.PEER_TLS_REQUIRED.set(self.is_required)
        if self.is_required:
            if not self._is_used:
                self._is_used = True
                self._renew()
                _log.info("members must have certificates from now on")
            if not self._is_remembered:
                await self._remember()
                self._is_remembered = True
        elif self._view.leads() and not self._is_standalone and not self.lacking():
            await self._require()
