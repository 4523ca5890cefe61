"""Every member comes to the one announced key, and a wrong configured one is refused."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from kingbus.admin.api.errors import UnavailableError
from kingbus.admin.keys.cluster_key import ClusterKeyDistributor
from kingbus.base.security.authority import TrustedAuthorities
from kingbus.base.security.secrets import ClusterKeyring, WrongKeyError
from kingbus.transport.errors import CallRefusedError, PeerUnreachableError
from tests.support.admin.fakes import FakeNode, FakeReply, Member1, Pair


class Keys:
    """Carries the question between keepers."""

    def __init__(self) -> None:
        self.keepers: dict[int, ClusterKeyDistributor] = {}

    async def call(self, target: int, _method: str, body: bytes = b"", **_: float) -> FakeReply:
        if target not in self.keepers:
            raise PeerUnreachableError("down")
        try:
            return FakeReply(await self.keepers[target].handle_key_request(1, body))
        except CallRefusedError as error:
            return FakeReply(b"", status=error.http_status, message=str(error))


class Rig:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.pair = Pair(with_key=False)
        self.transport = Keys()

    def keeper(self, member: Member1, configured: Path | None = None) -> ClusterKeyDistributor:
        node: FakeNode = member.node
        keeper = ClusterKeyDistributor(
            path=self.directory / f"{node.id:x}.key",
            configured=configured,
            node=node,
            transport=self.transport,  # type: ignore[arg-type]
            state=lambda: self.pair.shared.state,
            announce=self.announce,
            runner=self.run,
        )
        self.transport.keepers[node.id] = keeper
        return keeper

    async def announce(self, secret: ClusterKeyring) -> None:
        await self.pair.n1.announcements.announce_key(secret)

    @staticmethod
    async def run(function: Callable[..., object], *arguments: object) -> object:
        return function(*arguments)


@pytest.fixture
def rig(tmp_path: Path) -> Rig:
    return Rig(tmp_path)


async def test_leader_generates_the_cluster_key_and_followers_fetch_it(rig: Rig) -> None:
    """Both end with the same key, each in a private file; the log has only its announcement."""
    leader, follower = rig.keeper(rig.pair.n1), rig.keeper(rig.pair.n2)
    await follower.step()
    assert follower.secret is None

    await leader.step()
    assert leader.secret is None  # announced, and looked at in the next step
    await leader.step()
    await follower.step()

    assert leader.secret is not None
    assert follower.secret == leader.secret
    for node in (rig.pair.n1.node, rig.pair.n2.node):
        assert (rig.directory / f"{node.id:x}.key").stat().st_mode & 0o777 == 0o600
    announced = rig.pair.shared.state.cluster_key
    assert announced is not None
    assert leader.secret.key not in announced.SerializeToString()


async def test_restarted_member_loads_its_cluster_key_immediately(rig: Rig) -> None:
    """From its file, without asking anybody."""
    first = rig.keeper(rig.pair.n1)
    await first.step()
    await first.step()
    rig.transport.keepers.clear()

    again = rig.keeper(rig.pair.n1)
    await again.load_cluster_key()
    assert again.secret == first.secret
    assert await again.wait_for_cluster_key() == first.secret


async def test_deposed_leader_replaces_its_uncommitted_cluster_key_with_the_committed_key(rig: Rig) -> None:
    """A leader that was deposed before its announcement fetches the one that counts."""
    leader, loser = rig.keeper(rig.pair.n1), rig.keeper(rig.pair.n2)
    path = rig.directory / f"{rig.pair.n2.node.id:x}.key"
    ClusterKeyring.generate_random_key().store(path)
    await leader.step()
    await leader.step()

    await loser.load_cluster_key()
    await loser.step()
    assert loser.secret == leader.secret
    assert ClusterKeyring.load(path) == leader.secret


async def test_configured_key_file_must_match_the_cluster_key_in_the_raft_log(rig: Rig, tmp_path: Path) -> None:
    """At the start and when the announcement comes later; the file is named."""
    right, wrong = tmp_path / "right", tmp_path / "wrong"
    ClusterKeyring.generate_random_key().store(right)
    ClusterKeyring.generate_random_key().store(wrong)
    leader = rig.keeper(rig.pair.n1, right)
    early = rig.keeper(rig.pair.n2, wrong)
    await early.load_cluster_key()
    await leader.load_cluster_key()
    await leader.step()
    await leader.step()
    assert leader.secret == ClusterKeyring.load(right)

    with pytest.raises(WrongKeyError, match="wrong"):
        await early.step()
    with pytest.raises(WrongKeyError, match="wrong"):
        await rig.keeper(rig.pair.n2, wrong).load_cluster_key()
    same = rig.keeper(rig.pair.n2, right)
    await same.load_cluster_key()
    assert same.secret == leader.secret


@pytest.mark.parametrize("keeps_former", [True, False])
async def test_node_joining_after_key_rotation_ignores_the_old_key_until_it_catches_up(
    rig: Rig, tmp_path: Path, keeps_former: bool
) -> None:
    """The beginning of the log has the former key, which is refused by the others now."""
    former, present = ClusterKeyring.generate_random_key(), ClusterKeyring.generate_random_key()
    file = tmp_path / "configured"
    (replace(present, decrypt_only_keys=(former,)) if keeps_former else present).store(file)
    joined = rig.keeper(rig.pair.n2, file)
    rig.pair.n2.node.is_behind_known_membership = True
    await rig.announce(former)
    for do in (joined.load_cluster_key, joined.step):
        await do()
        assert (joined.secret, joined.expected_cluster_key) == (None, present)
    rig.pair.shared.state.cluster_key = present.build_key_rotation_record(former, handed=False)
    await joined.step()
    assert joined.secret == present


async def test_cluster_key_from_a_peer_is_rejected_if_it_fails_the_key_check(rig: Rig) -> None:
    """What does not open the announced check is no key, whoever says so."""
    secret = ClusterKeyring.generate_random_key()
    await rig.announce(secret)
    liar, asker = rig.keeper(rig.pair.n1), rig.keeper(rig.pair.n2)

    async def lie(_caller: int, _body: bytes) -> bytes:
        return ClusterKeyring.generate_random_key().key

    liar.handle_key_request = lie  # type: ignore[method-assign]
    await asker.step()
    assert asker.secret is None
    assert not (rig.directory / f"{rig.pair.n2.node.id:x}.key").exists()


async def test_waiting_for_an_unavailable_cluster_key_times_out(rig: Rig, autojump_clock: object) -> None:
    """With an error that says so, in bounded time."""
    with pytest.raises(UnavailableError, match="cluster key"):
        await rig.keeper(rig.pair.n2).wait_for_cluster_key()


@pytest.mark.parametrize("is_configured", [True, False])
@pytest.mark.parametrize("keeps_former", [True, False])
async def test_member_replaying_the_raft_log_does_not_revert_to_an_old_cluster_key(
    rig: Rig, tmp_path: Path, is_configured: bool, keeps_former: bool
) -> None:
    """The member neither stops nor goes back to a key that the others refuse."""
    former, present = ClusterKeyring.generate_random_key(), ClusterKeyring.generate_random_key()
    node, file = rig.pair.n2.node, tmp_path / f"{rig.pair.n2.node.id:x}.key"
    (former.with_new_encryption_key(present) if keeps_former else present).store(file)
    rebuilding = rig.keeper(rig.pair.n2, file if is_configured else None)
    node.applied, node.known_commit = 10, 20
    await rig.announce(former)
    for do in (rebuilding.load_cluster_key, rebuilding.step):
        await do()
        assert rebuilding.secret is None
    assert ClusterKeyring.load(file) == present
    rig.pair.shared.state.cluster_key = present.announce()
    await rebuilding.step()
    assert rebuilding.secret == present


async def test_wrong_cluster_key_raises_once_the_raft_log_replay_has_finished(rig: Rig, tmp_path: Path) -> None:
    """Later commits do not postpone the refusal."""
    node, file = rig.pair.n2.node, tmp_path / "wrong"
    ClusterKeyring.generate_random_key().store(file)
    rebuilding = rig.keeper(rig.pair.n2, file)
    node.applied, node.known_commit = 10, 20
    await rig.announce(ClusterKeyring.generate_random_key())
    await rebuilding.load_cluster_key()
    node.applied, node.known_commit = 20, 30
    with pytest.raises(WrongKeyError, match="wrong"):
        await rebuilding.step()


def test_ca_generation_resets_when_the_cluster_key_is_replaced() -> None:
    former, present = ClusterKeyring.generate_random_key(), ClusterKeyring.generate_random_key()
    for announced in (former.announce(), present.build_key_rotation_record(former, handed=False)):
        announced.generation = 3
        assert TrustedAuthorities.from_key_announcement(present, announced) == TrustedAuthorities(secret=present)
        assert (
            TrustedAuthorities.from_key_announcement(former.with_new_encryption_key(present), announced).generation == 3
        )
