"""Join tokens through the admin API, and the member's part of a join, without sockets."""

import json
import time
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from kingbus.admin.api.token_text import MalformedTokenError, TokenText, hash_of, new_secret
from kingbus.admin.http.access import AccessSettings
from kingbus.admin.members.join_tokens import JoinCallHandler
from kingbus.base.pb.command_pb2 import Command, MemberAttributes
from kingbus.base.security.authority import ClusterCertificateAuthority, public_key_fingerprint
from kingbus.base.security.secrets import Secret
from kingbus.daemon.tls.peer_trust import PeerCertificateRule
from kingbus.relay.state.command import encode_command
from tests.support.admin.api_client import Browser
from tests.support.admin.fakes import FakeKeys, Pair

URL = "http://127.0.0.1:5004"
PROOF = "ab" * 16
N4 = {"name": "n4", "peer_url": URL, "dial_back": PROOF, "promote": True}


@pytest.fixture
def pair() -> Pair:
    made = Pair()
    made.joiners.add((URL, "n4", PROOF))
    return made


async def create(pair: Pair, **wanted: object) -> TokenText:
    created = await Browser(pair.n2).data("POST", "/tokens", wanted)
    return TokenText.parse(created["token"])


async def join(pair: Pair, token: TokenText, **member: object) -> tuple[int, Any]:
    """What a follower answers a node that calls it: a status, and members or a message."""
    reception = JoinCallHandler(
        forward=pair.n2.operations.forward, keys=FakeKeys(pair.secret), audit=pair.n2.operations.audit
    )
    asked = {"secret": token.secret.reveal(), "member": {**N4, **member}}
    answer = json.loads(await reception.handle_join_request(0, json.dumps(asked).encode()))
    body = answer["body"]
    return answer["status"], body.get("message", body)


async def tokens(pair: Pair) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = await Browser(pair.n1).data("GET", "/tokens")
    return found


async def test_token_join_returns_the_member_list_and_cluster_key_and_is_idempotent(pair: Pair) -> None:
    """It gets the members and the cluster key; a repeat by the same node gets them again."""
    token = await create(pair)
    for _ in range(2):
        status, told = await join(pair, token)
        assert status == 200, told
        assert [each["name"] for each in told["members"]] == ["n1", "n2", "n4"]
        assert pair.secret is not None
        assert told["cluster_key"] == pair.secret.key.hex()
    added = pair.shared.cluster.named("n4")
    assert added is not None
    assert (added.learner, added.promote) == (True, True)
    (listed,) = await tokens(pair)
    assert (listed["id"], listed["state"], listed["used_by"]) == (token.id, "used", "n4")


async def test_join_token_can_be_used_by_only_one_node(pair: Pair) -> None:
    """Not another one, nor the same one once it has taken part or was removed."""
    token = await create(pair)
    assert (await join(pair, token))[0] == 200
    pair.joiners.add(("http://127.0.0.1:5005", "n5", PROOF))
    other = {"name": "n5", "peer_url": "http://127.0.0.1:5005"}
    assert await join(pair, token, **other) == (410, f"join token {token.id} was used by n4")
    added = pair.shared.cluster.named("n4")
    assert added is not None
    await pair.n1.node.propose(encode_command(Command(member_attributes=MemberAttributes(member_id=added.id))))
    assert (await join(pair, token))[0] == 410
    await pair.n1.node.membership.remove(added.id)
    assert (await join(pair, token))[0] == 410
    assert len(pair.shared.cluster) == 2


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/members", {"name": "n4", "peer_url": URL}),
        ("/members/replace", {"name": "n2", "new_name": "n4", "peer_url": URL}),
    ],
)
async def test_new_member_reusing_a_removed_members_name_can_fetch_the_cluster_key(
    pair: Pair, path: str, body: dict[str, str]
) -> None:
    """It may ask for the cluster key, which the former one's token had brought."""
    shared = pair.shared
    trust = PeerCertificateRule(
        SimpleNamespace(
            state=lambda: shared.state,
            cluster=lambda: shared.cluster,
            applied=lambda: shared.index,
            has_heard=lambda _: False,
            leads=lambda: True,
        ),
        assumed=True,
        require=trio.lowlevel.checkpoint,
        renew=lambda: None,
        remember=trio.lowlevel.checkpoint,
    )

    def may_ask() -> bool:
        member = shared.cluster.named("n4")
        return member is not None and member.id in trust.newcomers()

    assert (await join(pair, await create(pair)))[0] == 200
    assert not may_ask()
    await Browser(pair.n1).data("DELETE", "/members", {"name": "n4"})
    await Browser(pair.n1).data("POST", path, body)
    assert may_ask()


@pytest.mark.parametrize(("token_says", "node_says"), [(True, False), (False, True)])
async def test_joining_node_stays_a_learner_if_either_the_token_or_the_node_asks_for_it(
    pair: Pair, token_says: bool, node_says: bool
) -> None:
    """Either the token or the node says so."""
    token = await create(pair, learner=token_says)
    assert (await join(pair, token, learner=node_says, promote=not node_says))[0] == 200
    added = pair.shared.cluster.named("n4")
    assert added is not None
    assert (added.learner, added.promote) == (True, False)


async def test_failed_join_attempt_does_not_consume_the_join_token(pair: Pair) -> None:
    """Nobody is added, and the node may come again once it is right."""
    token = await create(pair)
    for member, status, words in (
        ({"peer_url": "http://127.0.0.1:5009"}, 409, "cannot be reached"),
        ({"key_id": "00" * 8}, 409, "n4 has cluster key"),
        ({"dial_back": ""}, 400, "dial_back is required"),
        ({"peer_url": "http://0.0.0.0:5004"}, 400, "wildcard"),
        ({"peer_url": 7}, 400, "peer_url must be http"),
    ):
        found, message = await join(pair, token, **member)
        assert (found, words in message) == (status, True), message
    pair.joiners.add((URL, "n1", PROOF))
    found, message = await join(pair, token, name="n1")
    assert (found, message) == (409, "a member named n1 exists already")
    assert [each["state"] for each in await tokens(pair)] == ["open"]
    assert len(pair.shared.cluster) == 2
    assert (await join(pair, token))[0] == 200


async def test_successful_and_refused_joins_are_written_to_the_audit_log(pair: Pair) -> None:
    """Tokens that somebody invents do not push out what others did."""
    token, operations = await create(pair), pair.n2.operations
    reception = JoinCallHandler(
        forward=operations.forward,
        keys=FakeKeys(pair.secret),  # type: ignore[arg-type]
        audit=operations.audit,
    )
    for secret in (token.secret, *(new_secret() for _ in range(30))):
        asked = {"secret": secret.reveal(), "member": N4}
        await reception.handle_join_request(0, json.dumps(asked).encode())
    again = {"secret": token.secret.reveal(), "member": {**N4, "name": "n5"}}
    await reception.handle_join_request(0, json.dumps(again).encode())
    joined, *refused = (line for line in operations.audit.last(100) if line.action == "join")
    assert (joined.who, joined.done) == (f"(join token {token.id})", True)
    assert joined.body == {"name": "n4", "peer_url": URL}
    assert [(line.who, line.done) for line in refused] == [(joined.who, False)]


async def test_malformed_join_request_body_is_refused(pair: Pair) -> None:
    reception = JoinCallHandler(
        forward=pair.n2.operations.forward, keys=FakeKeys(pair.secret), audit=pair.n2.operations.audit
    )
    for body in (b"", b"\xff", b"[" * 100_000, b"[]", b'{"secret":""}'):
        assert json.loads(await reception.handle_join_request(0, body))["status"] == 400


async def test_revoked_expired_guessed_or_foreign_join_tokens_are_refused(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Revoked, of another cluster, guessed by its id, or expired."""
    revoked, kept = await create(pair), await create(pair, ttl=60)
    browser = Browser(pair.n2)
    left = await browser.data("DELETE", "/tokens", {"id": revoked.id})
    assert [each["id"] for each in left] == [kept.id]
    assert await browser.refused("DELETE", "/tokens", {"id": revoked.id}) == (404, f"no such join token: {revoked.id}")
    status, message = await join(pair, revoked)
    assert (status, "was revoked, or belongs to another cluster" in message) == (404, True)
    stored = pair.shared.state.join_tokens[kept.id]
    stored.secret_hash = stored.secret_hash[:4] + bytes(28)
    assert (await join(pair, kept))[0] == 404
    stored.secret_hash = bytes.fromhex(hash_of(kept.secret))
    now = time.time()
    monkeypatch.setattr(time, "time", lambda: now + 61)
    status, message = await join(pair, kept)
    assert (status, f"join token {kept.id} expired at" in message) == (410, True)
    assert [each["state"] for each in await tokens(pair)] == ["expired"]


async def test_join_discovery_needs_no_credentials_and_reveals_no_secret(pair: Pair) -> None:
    """The token's fingerprint is that of the authority that is told."""
    from cryptography import x509

    token = await create(pair)
    browser = Browser(pair.n2, AccessSettings(token=Secret("t")))
    told = await browser.data("POST", "/join", {"id": token.id})
    certificate = x509.load_pem_x509_certificate(told["authority"].encode())
    assert public_key_fingerprint(certificate.public_key()) == token.fingerprint
    assert pair.secret is not None
    assert token.fingerprint == ClusterCertificateAuthority.derive_from_cluster_key(pair.secret).fingerprint
    assert told["peer_urls"] == ["http://127.0.0.1:5001", "http://127.0.0.1:5002"]
    assert told["cluster_id"] == f"{pair.shared.cluster.cluster_id:x}"
    assert (await browser.refused("POST", "/join", {"id": "00000000"}))[0] == 404
    assert (await browser.refused("GET", "/tokens"))[0] == 401


async def test_a_token_can_be_created_from_a_hash_without_sending_its_secret(pair: Pair) -> None:
    """Then neither the request nor the reply has it."""
    secret = new_secret()
    created = await Browser(pair.n2).data("POST", "/tokens", {"secret_hash": hash_of(secret)})
    assert created["token"] is None
    token = TokenText(fingerprint=created["fingerprint"], secret=secret)
    assert token.id == created["id"]
    assert (await join(pair, token))[0] == 200


@pytest.mark.parametrize("body", [{"ttl": 0}, {"ttl": "soon"}, {"ttl": 10**9}, {"secret_hash": "x"}, {"learner": 1}])
async def test_creating_a_join_token_with_invalid_parameters_returns_400(pair: Pair, body: dict[str, object]) -> None:
    assert (await Browser(pair.n2).refused("POST", "/tokens", body))[0] == 400


def test_token_text_round_trips_and_malformed_text_is_never_echoed() -> None:
    """Whole or not at all; a message never shows it."""
    token = TokenText(fingerprint="ab" * 32, secret=new_secret())
    text = token.reveal()
    assert TokenText.parse(f" {text}\n") == token
    assert token.secret.reveal() not in repr(token)
    for other in ("", "x", text[:-1], text + "0", text.upper(), text.replace("1_", "2_", 1)):
        with pytest.raises(MalformedTokenError) as raised:
            TokenText.parse(other)
        assert not other or other not in str(raised.value).split()
