"""A cluster that has credentials requires them at every member."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import httpx
import pytest
import trio

from kingbus.admin.api.errors import UnavailableError
from kingbus.admin.http.access import AccessSettings, AsgiApp
from kingbus.admin.http.app import create_app
from kingbus.base.pb.command_pb2 import Authentication, Command, MemberAttributes, TokenVerifier
from kingbus.daemon.authentication import ClusterAuthRequirementTracker
from kingbus.relay.accounts.token_verifiers import make_token_verifier
from kingbus.relay.state.authentication import build_auth_announcement, derive_cluster_authentication
from kingbus.relay.state.command import encode_command
from kingbus.relay.state.relay_state import RelayState
from kingbus.transport.errors import PeerUnreachableError
from tests.support.admin.fakes import Pair

OPEN = Authentication()


def with_token(digest: bytes) -> Authentication:
    return Authentication(required=True, tokens=[TokenVerifier(digest=digest)])


def test_removing_a_member_does_not_disable_api_authentication() -> None:
    """Removing members does not, and a replaced token never comes back."""
    members = {each: MemberAttributes(member_id=each) for each in (1, 2, 3)}
    present = set(members)

    def configure(member: int, configured: Authentication) -> None:
        announced = build_auth_announcement(member, configured, members, present)
        members[member] = MemberAttributes(member_id=member, authentication=announced)

    def tokens() -> list[bytes] | None:
        found = derive_cluster_authentication(members, present)
        return [each.digest for each in found.tokens] if found.required else None

    configure(3, OPEN)
    assert not members[3].HasField("authentication")
    assert tokens() is None
    configure(1, with_token(b"old"))
    configure(2, with_token(b"new"))
    assert tokens() == [b"old", b"new"]
    present.remove(1)
    assert tokens() == [b"new"]
    configure(2, with_token(b"new"))
    present.remove(2)
    configure(3, OPEN)
    assert tokens() == [b"new"]
    configure(3, Authentication(required=True))
    assert tokens() == []
    configure(3, OPEN)
    assert tokens() is None


async def test_lagging_member_keeps_requiring_authentication() -> None:
    """It announces nothing about credentials then."""
    member = Pair().n1
    own = member.node.status().member_id
    for announced, is_required in ((with_token(b"t"), True), (None, True), (OPEN, False)):
        attributes = MemberAttributes(member_id=own, authentication=announced)
        await member.operations.members.publish_own_attributes(attributes)
        assert derive_cluster_authentication(member.node.state.members, {own}).required == is_required


async def status(app: AsgiApp, method: str, path: str, token: str = "") -> int:
    headers = {"authorization": f"Bearer {token}"} if token else {}
    transport = httpx.ASGITransport(app=app)  # type: ignore[arg-type]
    async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1") as client:
        return (await client.request(method, path, headers=headers)).status_code


async def test_a_member_accepts_tokens_configured_on_other_members() -> None:
    """With their roles, and only while the cluster has them."""
    required = Authentication(
        required=True,
        tokens=[
            make_token_verifier(b"admin:token", salt=b"s", only_reads=False),
            make_token_verifier(b"reader", salt=b"s", only_reads=True),
        ],
    )

    async def inherited() -> Authentication:
        return required

    app = create_app(Pair().n2.operations, version="1", access=AccessSettings(get_cluster_auth_settings=inherited))
    stop = ("PUT", "/binlog/syncer/stop")
    for token, of_reading, of_change in (
        ("", 401, 401),
        ("wrong", 401, 401),
        ("reader", 200, 403),
        ("admin:token", 200, 200),
    ):
        assert await status(app, "GET", "/status", token) == of_reading, token
        assert await status(app, *stop, token) == of_change, token
    del required.tokens[0]
    assert await status(app, *stop, "admin:token") == 401


async def test_the_leader_refuses_an_unauthenticated_request_that_a_lagging_member_forwards() -> None:
    pair = Pair()
    attributes = MemberAttributes(member_id=pair.n1.node.status().member_id, authentication=with_token(b"t"))
    await pair.n1.node.propose(encode_command(Command(member_attributes=attributes)))
    for member in (pair.n1, pair.n2):
        app = create_app(member.operations, version="1")
        assert await status(app, "PUT", "/binlog/syncer/stop") == 401
        assert pair.n1.node.state.audit[-1].refusal


class Members:
    """n1, which requires credentials, and n2 with an empty log, which asks it."""

    def __init__(self, *, has_joined: bool) -> None:
        self.cluster = Pair().n1.node.cluster
        self.ids = [each.id for each in sorted(self.cluster, key=lambda each: each.name)]
        self.is_up = False
        self.states = [RelayState(), RelayState()]
        for each in self.ids:
            self.announce(MemberAttributes(member_id=each))
        self.n1, self.n2 = self._member(0, has_joined=False), self._member(1, has_joined=has_joined)

    def announce(self, attributes: MemberAttributes) -> None:
        self.states[0].apply(self.states[0].index + 1, Command(member_attributes=attributes))

    def _member(self, number: int, *, has_joined: bool) -> ClusterAuthRequirementTracker:
        view = SimpleNamespace(
            cluster=lambda: self.cluster,
            state=lambda: self.states[number],
            applied=lambda: self.states[number].index,
            is_behind=lambda: False,
        )
        return ClusterAuthRequirementTracker(
            view,
            member_id=self.ids[number],
            is_open=bool(number),
            has_joined=has_joined,
            foreseen=replace(self.cluster, index=self.cluster.index + 1),
            call=self._call,
        )

    async def _call(self, member_id: int, _method: str) -> Any:
        if not self.is_up:
            raise PeerUnreachableError("it is down")
        called = self.n1 if member_id == self.ids[0] else self.n2
        return SimpleNamespace(status=200, body=await called.answer_peer_auth_query(0, b""))


@pytest.mark.parametrize("has_joined", [True, False])
async def test_a_member_that_has_not_caught_up_asks_its_peers_if_authentication_is_required(
    autojump_clock: object, nursery: trio.Nursery, has_joined: bool
) -> None:
    """While nobody answers, one that has joined refuses; one of a new cluster stays usable."""
    del autojump_clock
    members = Members(has_joined=has_joined)
    announced = members.n1.settings_to_publish()
    members.announce(MemberAttributes(member_id=members.ids[0], authentication=announced))
    nursery.start_soon(members.n2.run)
    if has_joined:
        with pytest.raises(UnavailableError):
            await members.n2.wait_for_required_credentials()
    else:
        assert not (await members.n2.wait_for_required_credentials()).required
    members.is_up = True
    await trio.sleep(1)
    assert (await members.n2.wait_for_required_credentials()).required


async def test_new_cluster_refuses_requests_until_members_share_their_auth_settings(
    autojump_clock: object, nursery: trio.Nursery
) -> None:
    members = Members(has_joined=False)
    members.is_up = True
    nursery.start_soon(members.n2.run)
    with pytest.raises(UnavailableError):
        await members.n2.wait_for_required_credentials()
    announced = MemberAttributes(member_id=members.ids[0], authentication=members.n1.settings_to_publish())
    members.states[1].apply(9, Command(member_attributes=announced))
    assert (await members.n2.wait_for_required_credentials()).required
