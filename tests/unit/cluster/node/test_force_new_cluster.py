"""One member of a lost majority becomes a cluster of its own, through crashes of the recovery."""

from dataclasses import replace

import pytest

from kingbus.base.membership.cluster import ChangeKind, MemberChange
from kingbus.base.membership.member import Member
from kingbus.base.pb import peer_pb2
from kingbus.cluster.node.bootstrap import BootstrapConfig, choose_start_path
from kingbus.cluster.node.changes import apply_conf_change_entry, to_conf_change
from kingbus.cluster.node.errors import RestartError
from kingbus.cluster.node.force_new_cluster import plan_single_voter_entries
from kingbus.cluster.storage.directory import DataDirectory, NodeIdentity
from kingbus.cluster.storage.errors import WrongNodeIdentityError
from kingbus.cluster.storage.state_store import StateStore
from kingbus.transport.codec import PROTOCOL
from kingbus.transport.hello import Refusal, judge
from tests.support.lost_majority import CLUSTER, LISTED, NEW_ID, OWN, Machine, change_entry
from tests.support.storage.simulated_disk import PowerLostError


def assert_recovered(machine, *, kept=6):
    identity, hard_state, terms, cluster = machine.found()
    assert identity.cluster_id == cluster.cluster_id == NEW_ID
    assert identity.origin_id == identity.original_cluster_id == CLUSTER.cluster_id
    assert identity.member_id == OWN.id
    assert cluster.voters == (OWN.id,)
    assert len(cluster) == 1
    assert {member.id for member in CLUSTER} - {OWN.id} <= cluster.removed
    assert terms[:6] == [1, 1, 1, 1, 2, 2]
    assert len(terms) >= kept
    assert hard_state.commit == len(terms)
    assert hard_state.term == terms[-1] == 3
    assert terms == sorted(terms)


async def restart(machine):
    """What a start would say of the directory."""

    async def runner(function, *arguments):
        return function(*arguments)

    async def ask(url):
        raise AssertionError(url)

    disk = machine.disk

    class Directory(DataDirectory):
        has_log = True

    with Directory.open_existing(machine.path) as directory:
        database = StateStore.open(directory.rocksdb_path)
        members = database.members()
        database.close()
        config = BootstrapConfig(name="a", peer_url="http://h:1", initial_cluster=LISTED)
        prepared = await choose_start_path(config, directory, members=members, ask=ask, wait_for_admission=ask)
    assert disk.locked == set()
    return prepared


async def test_forcing_a_new_cluster_keeps_the_log_and_removes_all_other_members(tmp_path):
    """Every entry is kept and committed, the others are removed for good, the ids fit."""
    machine = Machine(tmp_path)
    survivor = machine.examine()
    assert (survivor.last_index, survivor.last_term, survivor.applied) == (6, 2, 4)
    assert not survivor.is_only_member
    assert len(survivor.cluster) == 3

    machine.recover()

    assert_recovered(machine)
    prepared = await restart(machine)
    assert prepared.path == "restart"
    assert prepared.identity.cluster_id == NEW_ID
    assert machine.examine().is_only_member


async def test_former_members_are_rejected_as_a_different_cluster_after_forced_recovery(tmp_path):
    """They are refused as such, and not told that they were removed: they may be recovered too."""
    machine = Machine(tmp_path)
    machine.recover()
    *_, cluster = machine.found()
    hello = peer_pb2.Hello(
        protocol=PROTOCOL, cluster_id=CLUSTER.cluster_id, sender=CLUSTER.named("b").id, receiver=OWN.id, lane="urgent"
    )

    assert judge(hello, member_id=OWN.id, cluster=cluster).code == Refusal.CLUSTER
    with pytest.raises(WrongNodeIdentityError):
        machine.log(NodeIdentity(name="a", member_id=OWN.id, cluster_id=NEW_ID))


@pytest.mark.parametrize("step", ["identity", "log", "database"])
async def test_interrupted_forced_recovery_can_be_repeated(tmp_path, step):
    """Before each step: nothing starts on what is half done, and repeating ends it the same."""

    class CrashError(Exception):
        pass

    def crash(at):
        if at == step:
            raise CrashError

    machine = Machine(tmp_path)
    with pytest.raises(CrashError):
        machine.recover(step=crash)
    if step == "identity":
        assert (await restart(machine)).identity.cluster_id == CLUSTER.cluster_id
    else:
        with pytest.raises(RestartError, match="new cluster is incomplete") as raised:
            await restart(machine)
        assert "storage recover" in raised.value.explain()

    machine.recover(cluster_id=NEW_ID if step == "identity" else 0xDEF)

    assert_recovered(machine)
    assert (await restart(machine)).path == "restart"


async def test_recovery_can_be_repeated_after_a_power_loss_at_any_log_write(tmp_path):
    """Whatever part of the changes the disk has kept: the repetition ends with the same members."""
    operations = 0
    done = False
    while not done:
        machine = Machine(tmp_path / str(operations))
        machine.disk.random.seed(operations)
        machine.disk.operations_left = operations
        try:
            machine.recover()
            done = True
        except PowerLostError:
            machine.disk.lose_power()
            machine.recover()
        machine.disk.operations_left = None
        assert_recovered(machine)
        operations += 1
    assert operations > 5


def test_forced_recovery_promotes_a_surviving_learner_to_voter(tmp_path):
    """A learner may be all that is left."""
    machine = Machine(tmp_path)
    others = [m if m.id != OWN.id else replace(m, learner=True) for m in CLUSTER]
    survivor = replace(machine.examine(), cluster=replace(CLUSTER, index=3, members=tuple(others)))

    entries = plan_single_voter_entries(survivor)

    cluster = survivor.cluster
    for entry in entries:
        _, cluster, refusal = apply_conf_change_entry(entry, cluster)
        assert refusal is None
    assert cluster.voters == (OWN.id,)
    assert len(cluster) == 1


def test_forced_recovery_also_removes_members_added_by_unapplied_entries(tmp_path):
    """Who was added by an entry that was never applied here is taken away too."""
    new = Member(id=99, name="d", peer_urls=("http://h:4",))
    added = change_entry(7, to_conf_change(MemberChange(kind=ChangeKind.ADD, member=new)), term=2)
    machine = Machine(tmp_path, more=[added])
    assert machine.examine().cluster.get(99) is not None

    machine.recover()

    assert_recovered(machine, kept=7)


def test_forced_recovery_ends_a_pending_joint_configuration_first(tmp_path):
    """In a joint configuration; and a member that was just being replaced is refused."""
    new = Member(id=99, name="d", peer_urls=("http://h:4",))

    def replacing(who):
        change = MemberChange(kind=ChangeKind.REPLACE, member=new, replaced=CLUSTER.named(who).id)
        return change_entry(7, to_conf_change(change), term=2)

    machine = Machine(tmp_path / "b", more=[replacing("b")])
    assert machine.examine().cluster.is_joint
    machine.recover()
    assert_recovered(machine, kept=7)

    machine = Machine(tmp_path / "a", more=[replacing("a")])
    with pytest.raises(RestartError, match="no longer a member of the cluster"):
        machine.recover()
    assert machine.examine().identity.cluster_id == CLUSTER.cluster_id


def test_a_second_recovery_gets_a_new_cluster_id_and_remembers_the_former_ids(tmp_path):
    """The second time it is another cluster again; segments of both are known, the origin stays."""
    machine = Machine(tmp_path)
    machine.recover()
    survivor = machine.examine()
    assert survivor.is_only_member

    machine.recover(cluster_id=0x123)

    identity, *_ = machine.found()
    assert identity.cluster_id == 0x123
    assert identity.former_ids == (CLUSTER.cluster_id, NEW_ID)
    assert identity.original_cluster_id == CLUSTER.cluster_id
