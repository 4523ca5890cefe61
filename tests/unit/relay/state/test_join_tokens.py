"""Join tokens in the replicated state: used by one node, remembered for a while, never too many."""

import pytest

from kingbus.base.pb.command_pb2 import Command, JoinToken
from kingbus.relay.state import configuration
from kingbus.relay.state.relay_state import RelayState
from tests.support.state.applied_commands import Applied

DAY = 86400


def token(token_id: str, *, created: int = 100, lives: int = 60, by: str = "") -> Command:
    url = f"http://{by}:1" if by else ""
    made = JoinToken(id=token_id, created=created, expires=created + lives, used_by=by, peer_url=url)
    return Command(join_token=made)


def revoked(token_id: str) -> Command:
    return Command(join_token=JoinToken(id=token_id, revoked=True))


def test_join_token_can_be_used_by_only_one_node() -> None:
    """Again by the same one is no error; it stays used whatever comes after."""
    applied = Applied()
    assert "no join token a" in applied.apply(token("a", by="n4")).reason
    assert applied.apply(token("a")).is_accepted
    for _ in range(2):
        assert applied.apply(token("a", by="n4")).is_accepted
    for later in (token("a", by="n5"), token("a")):
        assert "used by n4" in applied.apply(later).reason
    assert applied.state.join_tokens["a"].used_by == "n4"


def test_revoked_join_token_cannot_be_used_or_revoked_again() -> None:
    """Nor by a node that was about to use it."""
    applied = Applied()
    applied.apply(token("a"))
    assert applied.apply(revoked("a")).is_accepted
    assert "no join token" in applied.apply(revoked("a")).reason
    assert "no join token" in applied.apply(token("a", by="n4")).reason
    assert not applied.state.join_tokens


def test_a_used_or_revoked_token_is_remembered_for_a_day() -> None:
    applied = Applied()
    applied.apply(token("old", created=100, lives=60))
    applied.apply(token("later", created=159 + DAY))
    assert set(applied.state.join_tokens) == {"old", "later"}
    applied.apply(token("last", created=160 + DAY))
    assert set(applied.state.join_tokens) == {"later", "last"}


def test_at_the_token_limit_the_oldest_finished_token_is_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    """Tokens that ended make room, the oldest first; open ones never do."""
    monkeypatch.setattr(configuration, "TOKENS_MAX", 3)
    applied = Applied()
    for name in ("a", "b", "c"):
        assert applied.apply(token(name)).is_accepted
    assert "3 unused join tokens" in applied.apply(token("d")).reason
    applied.apply(token("c", by="n4"))
    applied.apply(token("b", by="n5"))
    assert applied.apply(token("d")).is_accepted
    assert set(applied.state.join_tokens) == {"a", "c", "d"}


def test_join_tokens_survive_state_serialization() -> None:
    applied = Applied()
    applied.apply(token("b"))
    applied.apply(token("a"))
    record = applied.state.to_record()
    again = RelayState.from_record(record)
    assert again.join_tokens == applied.state.join_tokens
    assert again.digest() == applied.state.digest()
    applied.apply(revoked("a"))
    applied.apply(revoked("b"))
    assert not applied.state.to_record().join_tokens
