"""When certificates are required between members, decided from what they announce."""

from types import SimpleNamespace

import pytest

from kingbus.base.membership.cluster import Cluster
from kingbus.base.pb.command_pb2 import JoinToken, MemberAttributes, PeerTls
from kingbus.cluster.node.discovery import _members_for_anonymous_caller
from kingbus.daemon.tls.peer_trust import PeerCertificateRule
from kingbus.relay.state.relay_state import RelayState

CLUSTER = Cluster.initial([(name, [f"http://{name}:1"]) for name in ("a", "b", "c")])
IDS = [member.id for member in CLUSTER]


class Log:
    """The applied state, with what `PeerCertificateRule` does to it and to the connections."""

    def __init__(self, *, assumed=False):
        self.state = RelayState()
        self.leads = True
        self.renewed = self.remembered = 0
        self.applied = CLUSTER.index
        self.heard = set()
        self.trust = PeerCertificateRule(
            SimpleNamespace(
                state=lambda: self.state,
                cluster=lambda: CLUSTER,
                applied=lambda: self.applied,
                has_heard=lambda member_id: member_id in self.heard,
                leads=lambda: self.leads,
            ),
            assumed=assumed,
            require=self._require,
            renew=self._renew,
            remember=self._remember,
        )

    async def _require(self):
        self.state.peer_tls = PeerTls(required=True)

    async def _remember(self):
        self.remembered += 1

    def _renew(self):
        self.renewed += 1

    def announce(self, member_id, *, peer_tls=False):
        self.state.members[member_id] = MemberAttributes(member_id=member_id, peer_tls=peer_tls)


async def test_peer_certificates_become_required_once_every_member_has_one():
    log = Log()
    for member_id in IDS:
        log.announce(member_id)
    for member_id in IDS:
        await log.trust.step()
        assert not log.trust.is_required
        log.announce(member_id, peer_tls=True)
    assert not log.trust.members_lacking_certificates()
    log.leads = False
    await log.trust.step()
    assert not log.trust.is_required
    log.leads = True
    await log.trust.step()
    assert log.trust.is_required
    await log.trust.step()
    await log.trust.step()
    assert (log.renewed, log.remembered) == (1, 1)


@pytest.mark.parametrize(("expires", "is_required"), [(2**32 - 1, False), (1, True)])
async def test_certificates_do_not_become_required_in_the_middle_of_a_join(expires, is_required):
    log = Log()
    for member_id in IDS:
        log.announce(member_id, peer_tls=True)
    log.state.join_tokens["t"] = JoinToken(id="t", used_by="d", members_index=CLUSTER.index, expires=expires)
    await log.trust.step()
    assert log.trust.is_required == is_required


def test_members_that_have_announced_nothing_are_newcomers():
    log = Log()
    log.announce(IDS[0], peer_tls=True)
    assert set(log.trust.newcomers()) == set(IDS[1:])


def test_only_new_members_may_fetch_the_cluster_key_without_a_certificate():
    """Whatever the log says here: it may be that of a snapshot, or this member's own is missing."""
    log = Log()
    log.heard = {IDS[0]}
    assert set(log.trust.newcomers()) == set(IDS[1:])
    log.applied = CLUSTER.index - 1
    assert not log.trust.newcomers()


def test_newly_joined_node_requires_peer_tls_before_it_has_replayed_the_raft_log():
    log = Log(assumed=True)
    assert log.trust.is_required
    log.state.peer_tls = PeerTls(required=True)
    assert log.trust.is_required


def test_older_snapshot_does_not_turn_off_the_peer_tls_requirement():
    log = Log()
    assert not log.trust.is_required
    log.state.peer_tls = PeerTls(required=True)
    assert log.trust.is_required
    log.state = RelayState()
    assert log.trust.is_required


@pytest.mark.parametrize(("name", "shown"), [("a", {"a"}), ("b", {"a", "b", "c"}), ("x", set()), ("", set())])
def test_the_member_list_is_shown_only_to_nodes_that_are_expected_to_join(name, shown):
    """`a` and `c` have taken part, `b` has not."""
    seen = {CLUSTER.named("a").id, CLUSTER.named("c").id}
    assert {member.name for member in _members_for_anonymous_caller(name, CLUSTER, seen)} == shown
