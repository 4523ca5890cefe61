"""All members come to show one certificate."""

import time
from collections.abc import Callable

from kingbus.admin.keys.listener_certificate import ListenerCertificate
from kingbus.relay.replicas.server.certificate import CERTIFICATE_LIFETIME, GeneratedCertificate
from tests.support.admin.fakes import FakeKeys, Member1, Pair


class Shown(list[GeneratedCertificate]):
    """What the listeners of a node were given, in order."""

    async def show(self, made: GeneratedCertificate) -> None:
        self.append(made)


class Rig:
    def __init__(self) -> None:
        self.pair = Pair()
        self.proven_time = time.time()

    def keeper(self, member: Member1, *, has_key: bool = True) -> tuple[ListenerCertificate, Shown]:
        shown = Shown()
        keeper = ListenerCertificate(
            node=member.node,
            proven_time=lambda: self.proven_time,
            keys=FakeKeys(self.pair.secret if has_key else None),
            state=lambda: self.pair.shared.state,
            announce=member.announcements.announce_certificate,
            listeners=shown,
            runner=self.run,
        )
        return keeper, shown

    @staticmethod
    async def run(function: Callable[..., object], *arguments: object) -> object:
        return function(*arguments)


async def test_all_members_adopt_the_leaders_listener_certificate() -> None:
    """Each has one before anybody is let in; the leader's stays, the others take it over."""
    rig = Rig()
    (leader, first), (follower, second) = rig.keeper(rig.pair.n1), rig.keeper(rig.pair.n2)
    await follower.install_or_generate_certificate()
    await leader.install_or_generate_certificate()
    assert (len(first), len(second)) == (1, 1)
    await follower.maintain_certificate()
    assert rig.pair.shared.state.server_certificate is None

    for _ in range(2):
        await leader.maintain_certificate()
        await follower.maintain_certificate()
    assert len(first) == 1
    assert second[1:] == first


async def test_the_certificate_is_replaced_when_it_is_due_by_the_proven_time() -> None:
    rig = Rig()
    leader, shown = rig.keeper(rig.pair.n1)
    await leader.install_or_generate_certificate()
    for _ in range(2):
        await leader.maintain_certificate()
    assert [each.number for each in shown] == [1]
    rig.proven_time += CERTIFICATE_LIFETIME.total_seconds()
    await leader.maintain_certificate()
    assert [each.number for each in shown] == [1, 2]


async def test_a_restarted_member_presents_the_cluster_certificate_immediately() -> None:
    """Without a leader, from its own log."""
    rig = Rig()
    leader, first = rig.keeper(rig.pair.n1)
    await leader.install_or_generate_certificate()
    await leader.maintain_certificate()
    rig.pair.shared.leader_id = 0
    again, shown = rig.keeper(rig.pair.n2)
    await again.install_or_generate_certificate()
    assert shown == first


async def test_member_without_the_cluster_key_presents_its_own_tls_certificate() -> None:
    """TLS is offered nevertheless."""
    rig = Rig()
    leader, first = rig.keeper(rig.pair.n1)
    await leader.install_or_generate_certificate()
    await leader.maintain_certificate()
    without, shown = rig.keeper(rig.pair.n2, has_key=False)
    await without.install_or_generate_certificate()
    await without.maintain_certificate()
    assert len(shown) == 1
    assert shown != first
