"""Tracks which credentials the cluster requires for admin API requests.

That setting is stored in the Raft log (see `relay.state.authentication`), so a member's copy may be outdated after a
start, a join or a snapshot. The member then asks its peers, and uses a peer's answer until it has applied as much of
the Raft log as that peer.
"""

import json
from collections.abc import Awaitable, Callable
from dataclasses import KW_ONLY, dataclass
from typing import Final

import trio

from kingbus.admin.api.errors import UnavailableError
from kingbus.admin.api.member_requests import packed, unpacked
from kingbus.base import log
from kingbus.base.errors import KingbusError
from kingbus.base.membership.cluster import Cluster
from kingbus.base.membership.member import Member
from kingbus.base.pb.command_pb2 import Authentication
from kingbus.base.tasks import run_for_each, sleep_until_changed
from kingbus.daemon.cluster_view import ClusterView
from kingbus.daemon.config.credentials import Credentials
from kingbus.relay.accounts.token_verifiers import make_token_verifier
from kingbus.relay.state.authentication import build_auth_announcement, derive_cluster_authentication
from kingbus.transport.call import CallReply

_log = log.get_logger("admin")

AUTH_CALL_METHOD: Final = "authentication"
PEER_CALL_SECONDS_MAX: Final = 1.0
AUTH_REQUIREMENT_POLL_SECONDS: Final = 0.5
AUTH_REQUIREMENT_WAIT_SECONDS_MAX: Final = 5.0
"""How long an API request waits for a new member to learn whether credentials are required."""


@dataclass(eq=False, repr=False)
class ClusterAuthRequirementTracker:
    """Finds out which credentials the admin API must require, from the Raft log or, while this member's log is
    outdated, from the other members.

    `is_open` is true if this member's own configuration requires no credentials. `foreseen` lists the members to ask
    while the local log is still empty. `has_joined` is true if this member joined a cluster that already existed.
    `next_change` returns an event that is set when the Raft state changes; without one, the state is polled.
    """

    view: ClusterView
    _: KW_ONLY
    member_id: int
    is_open: bool
    has_joined: bool
    foreseen: Cluster | None
    call: Callable[[int, str], Awaitable[CallReply]]
    is_far_behind: Callable[[], bool] = lambda: False
    next_change: Callable[[], trio.Event | None] = lambda: None

    def __post_init__(self) -> None:
        self._configured = Authentication(required=not self.is_open)
        self._heard = (0, Authentication())
        """The newest answer from another member: the Raft index that the member had applied, and the admin API
        credentials required at that index.
        """
        self._has_asked = False
        self._has_answer = False
        self._news = trio.Event()
        self._requires_credentials: dict[int, bool] = {}
        """What each peer that has answered says about its own configuration."""

    def hash_admin_tokens(self, credentials: Credentials, *, cluster_id: int) -> None:
        """Compute salted hashes of this member's admin API tokens, to be published in the Raft log so that other
        members can verify the tokens. Blocks.
        """
        # Derive the salt from the cluster id instead of randomly. The token hashes then stay the same after a restart,
        # and need not be written to the Raft log again.
        salt = b"kingbus token %x" % cluster_id
        for token, only_reads in ((credentials.token, False), (credentials.read_token, True)):
            if token is not None:
                made = make_token_verifier(token.reveal().encode(), salt=salt, only_reads=only_reads)
                self._configured.tokens.append(made)

    def settings_to_publish(self) -> Authentication | None:
        """Return this member's admin API authentication settings, for publication in the Raft log.

        Return None until this member has applied the Raft entry with its own attributes, on which the settings build.
        """
        state = self.view.state()
        if self.member_id not in state.members:
            return None
        return build_auth_announcement(self.member_id, self._configured, state.members, self._member_ids())

    def latest_required_credentials(self) -> tuple[int, Authentication]:
        """Return the newest known setting of which credentials the admin API requires, with the Raft index at which
        that setting was read.

        The setting comes from this member's own state, or from a peer that has applied more of the Raft log.
        """
        if self._heard[0] > self.view.applied():
            return self._heard
        return self.view.applied(), derive_cluster_authentication(self.view.state().members, self._member_ids())

    async def wait_for_required_credentials(self) -> Authentication:
        """Return the credentials that the cluster requires for admin API requests.

        A member that has just started waits up to `AUTH_REQUIREMENT_WAIT_SECONDS_MAX` to learn them from its peers, and
        then raises UnavailableError.
        """
        with trio.move_on_after(AUTH_REQUIREMENT_WAIT_SECONDS_MAX):
            while not self._has_asked or self._is_auth_requirement_undecided:
                await self._news.wait()
        if self._is_auth_requirement_undecided:
            raise UnavailableError(
                "this member does not know yet whether its cluster requires credentials",
                hint="send the request to another member until this member has reached its peers",
            )
        return self.latest_required_credentials()[1]

    async def answer_peer_auth_query(self, caller: int, body: bytes) -> bytes:
        """Answer another member's RPC that asks which credentials the cluster's admin API requires.
        The reply includes the Raft index on which the answer is based.
        """
        del caller, body
        index, required = self.latest_required_credentials()
        answer = {"index": index, "is_known": self._is_auth_requirement_current, "own": self._configured.required}
        return json.dumps(answer | {"cluster": packed(required)}).encode()

    async def run(self) -> None:
        """Ask the other members periodically which credentials the admin API requires, whenever this member's own Raft
        log may be too outdated to tell. Runs until cancelled.
        """
        was_required = False
        while True:
            changed = self.next_change()
            is_open = not self._configured.required
            is_behind = self.view.is_behind() or self.is_far_behind()
            asks = is_open and (not self._has_answer or is_behind)
            if asks:
                await run_for_each(self._other_members(), self._ask_peer_for_auth_settings)
            self._has_asked = True
            self._wake_waiting_requests()
            if is_open and was_required != self.latest_required_credentials()[1].required:
                was_required = not was_required
                needed = "a token or an account" if was_required else "no credentials any more"
                _log.info(f"admin API requests need {needed}, as the cluster has decided")
            polls = asks or self._is_auth_requirement_undecided
            await sleep_until_changed(None if polls else changed, AUTH_REQUIREMENT_POLL_SECONDS)

    async def _ask_peer_for_auth_settings(self, member: Member) -> None:
        try:
            with trio.fail_after(PEER_CALL_SECONDS_MAX):
                reply = await self.call(member.id, AUTH_CALL_METHOD)
        except KingbusError, trio.TooSlowError:
            return
        if reply.status == 200:
            answer = json.loads(reply.body)
            self._requires_credentials[member.id] = answer["own"]
            self._has_answer |= answer["is_known"]
            if answer["index"] > self._heard[0]:
                self._heard = answer["index"], unpacked(answer["cluster"], Authentication())

    def _wake_waiting_requests(self) -> None:
        self._news.set()
        self._news = trio.Event()

    def _member_ids(self) -> set[int]:
        return {each.id for each in self.view.cluster()}

    def _other_members(self) -> list[Member]:
        cluster, foreseen = self.view.cluster(), self.foreseen
        if foreseen is not None and foreseen.index > cluster.index:
            cluster = foreseen
        return [each for each in cluster if each.id != self.member_id]

    @property
    def _is_auth_requirement_undecided(self) -> bool:
        """Whether this member cannot tell yet if the admin API must require credentials.

        In a new cluster, that includes the time in which a peer is configured to require credentials but has not yet
        written that setting to the Raft log.
        """
        if not self._is_auth_requirement_current:
            return True
        announced = self.view.state().members
        return not self.latest_required_credentials()[1].required and any(
            self._requires_credentials.get(each.id)
            and not (each.id in announced and announced[each.id].HasField("authentication"))
            for each in self._other_members()
        )

    @property
    def _is_auth_requirement_current(self) -> bool:
        """Whether this member's information about the admin API's required credentials is recent enough to use.

        The information is recent if a peer has confirmed it. It is also recent once the member has applied the Raft
        entry with its own attributes, which follows all decisions made before the member joined.
        """
        if self._has_answer or not self._other_members():
            return True
        if self.is_far_behind():
            return False
        if self.member_id in self.view.state().members:
            return True
        return not self.has_joined and not self.view.is_behind()
