"""Start, join or restart: which it is, and what speaks against it."""

import random
from dataclasses import replace

import pytest

from kingbus.base.membership.cluster import ChangeKind, Cluster, MemberChange
from kingbus.base.membership.member import Member
from kingbus.cluster.node.admission import Admission, Answers, Wait
from kingbus.cluster.node.bootstrap import (
    BootstrapConfig,
    BootstrapResult,
    JoinDecision,
    NewClusterDecision,
    RestartDecision,
    choose_start_path,
    decide_start_mode,
    emptied_directory_error,
    fetch_cluster_info_from_members,
    has_member_removed_marker,
    store_identity,
    write_member_removed_marker,
)
from kingbus.cluster.node.discovery import ClusterInfoReply, fetch_cluster_info, register_discovery_rpc_handlers
from kingbus.cluster.node.errors import BootstrapError, MemberRemovedError, RestartError, StaleDataDirectoryError
from kingbus.cluster.node.restart_check import require_acked_entries_in_log
from kingbus.cluster.storage.directory import DataDirectory, NodeIdentity
from kingbus.cluster.storage.errors import WrongNodeIdentityError
from kingbus.cluster.storage.log import RaftLogStore, RaftLogWriteRequest
from kingbus.raft.types import Entry, HardState
from kingbus.transport.errors import PeerUnreachableError
from tests.support.memory_node import eventually, loopback_cluster, run_in_thread

LISTED = (("a", ("http://h:1",)), ("b", ("http://h:2",)), ("c", ("http://h:3",)))
CLUSTER = replace(Cluster.initial(LISTED), index=3)
CONFIG = BootstrapConfig(name="a", peer_url="http://h:1", initial_cluster=LISTED)
SEGMENT_BYTES = 1 << 20


@pytest.fixture
def directory(tmp_path):
    with DataDirectory.open_or_create(tmp_path / "data") as opened:
        yield opened


def write_something(directory):
    """Leave a log behind, as a member does that has voted."""
    log = RaftLogStore.open(directory.log_path, segment_bytes=SEGMENT_BYTES, reserve_bytes=4 * SEGMENT_BYTES)
    write = RaftLogWriteRequest(entries=[Entry(1, 1)], hard_state=HardState(1, 0, 0))
    log.write(write)
    log.publish(write)
    log.close()


def answers(**by_url):
    """Peers that answer with these, by the last digit of their URL; others are unreachable."""
    asked = []

    async def ask(url):
        asked.append(url)
        answer = by_url.get(f"h{url[-1]}")
        if answer is None:
            raise PeerUnreachableError(f"{url}: refused")
        return answer

    ask.asked = asked
    return ask


def answer_of(cluster, *, bootstrapped=()):
    """The answer of a leader."""
    return ClusterInfoReply(cluster=cluster, member_id=1, leader_id=1, bootstrapped=frozenset(bootstrapped))


def identity_of(name, cluster=CLUSTER):
    return NodeIdentity(name=name, member_id=cluster.named(name).id, cluster_id=cluster.cluster_id, created="x")


class WaitsError(Exception):
    """The node is still not admitted after three rounds of questions."""


async def prepared(directory, config=CONFIG, *, ask=None, members=None):
    ask = ask or answers()

    async def wait(*arguments):
        admission = Admission(*arguments, nonce=5)
        for _ in range(3):
            found = Answers(members=await fetch_cluster_info_from_members(admission.urls, ask))
            if not isinstance(outcome := admission.decide(found, waited_seconds=60), Wait):
                return outcome
        raise WaitsError(f"{outcome.text}. {outcome.action}")

    found = await choose_start_path(config, directory, members=members, wait_for_admission=wait, ask=ask)
    await store_identity(directory, found, run_in_thread)
    return found


def test_startup_mode_is_chosen_from_the_data_directory_and_initial_cluster_state():
    """A log restarts whatever the state says; without one the state decides."""
    own = identity_of("a")
    existing = replace(CONFIG, is_new=False)

    assert isinstance(decide_start_mode(CONFIG, identity=None, has_log=False), NewClusterDecision)
    assert isinstance(decide_start_mode(CONFIG, identity=own, has_log=False), NewClusterDecision)
    assert decide_start_mode(existing, identity=None, has_log=False) == JoinDecision(
        peer_urls=("http://h:2", "http://h:3")
    )
    for config in (CONFIG, existing):
        assert decide_start_mode(config, identity=own, has_log=True) == RestartDecision(identity=own)


@pytest.mark.parametrize(
    ("config", "how", "error", "complaint"),
    [
        (CONFIG, {"identity": None, "has_log": True}, RestartError, "no identity.json"),
        (CONFIG, {"identity": identity_of("b"), "has_log": True}, RestartError, "belongs to 'b'"),
        (CONFIG, {"identity": identity_of("b"), "has_log": False}, RestartError, "'b'"),
        (CONFIG, {"identity": identity_of("a"), "has_log": True, "is_removed": True}, MemberRemovedError, "removed"),
        (
            replace(CONFIG, initial_cluster=LISTED[:2]),
            {"identity": replace(identity_of("a"), member_id=5), "has_log": False},
            RestartError,
            "belongs to member 5",
        ),
        (replace(CONFIG, name="z"), {"identity": None, "has_log": False}, BootstrapError, "name"),
        (
            replace(CONFIG, peer_url="http://h:9"),
            {"identity": None, "has_log": False},
            BootstrapError,
            "peer-url says http://h:9",
        ),
        (
            replace(CONFIG, initial_cluster=(*LISTED, ("d", ("http://h:3",)))),
            {"identity": None, "has_log": False},
            BootstrapError,
            "more than once",
        ),
        (
            replace(CONFIG, is_new=False, initial_cluster=LISTED[:1]),
            {"identity": None, "has_log": False},
            BootstrapError,
            "no other member",
        ),
    ],
)
def test_startup_fails_if_the_data_directory_contradicts_the_configuration(config, how, error, complaint):
    """Each contradiction between disk and configuration has its error."""
    with pytest.raises(error, match=complaint):
        decide_start_mode(config, **how)


async def test_a_founder_gets_its_identity_and_first_entries_only_once_it_is_admitted(directory):
    with pytest.raises(WaitsError, match="b does not answer"):
        await prepared(directory)
    assert directory.identity is None
    found = await prepared(directory, ask=answers(h2=answer_of(CLUSTER)))

    assert found.path == "start"
    assert found.bootstrap == CLUSTER.members
    assert found.cluster == CLUSTER.emptied()
    assert directory.identity == found.identity
    assert (found.identity.member_id, found.identity.cluster_id) == (CLUSTER.named("a").id, CLUSTER.cluster_id)


async def test_bootstrap_can_be_repeated_while_the_log_is_empty(directory):
    """After a crash between identity and first record, the same start happens again."""
    first = await prepared(directory, ask=answers(h2=answer_of(CLUSTER)))
    again = await prepared(directory, ask=answers(h2=answer_of(CLUSTER)))

    assert replace(again, identity=first.identity) == first


@pytest.mark.parametrize(
    ("answer", "error", "complaint"),
    [
        (answer_of(CLUSTER, bootstrapped={CLUSTER.named("a").id}), WaitsError, "taken part in the cluster before"),
        (answer_of(replace(Cluster.initial(LISTED[:2]), index=2)), BootstrapError, "members: "),
        (
            answer_of(CLUSTER.apply(9, MemberChange(kind=ChangeKind.REMOVE, member=CLUSTER.named("a")))),
            WaitsError,
            "kingbus member replace a --peer-url http://h:1",
        ),
    ],
)
async def test_a_founder_stays_out_if_peers_report_data_loss_a_different_cluster_or_removal(
    directory, answer, error, complaint
):
    """Lost data, another cluster, a removal: one peer that says so is enough."""
    with pytest.raises(error, match=complaint):
        await prepared(directory, ask=answers(h3=answer))
    assert directory.identity is None


async def test_replaced_member_joins_the_existing_cluster_despite_initial_cluster_state_new(directory):
    """Under its new id, whatever a member that lags says about the old one; but only once."""
    old = CLUSTER.named("a")
    new = replace(old, id=77, learner=True, promote=True)
    cluster = CLUSTER.apply(4, MemberChange(kind=ChangeKind.REMOVE, member=old))
    cluster = cluster.apply(5, MemberChange(kind=ChangeKind.ADD, member=new))
    lagging = answer_of(CLUSTER, bootstrapped=[old.id])

    with pytest.raises(WaitsError, match=r"kingbus member replace a$"):
        await prepared(directory, ask=answers(h2=lagging, h3=answer_of(cluster, bootstrapped=[77])))
    assert directory.identity is None

    found = await prepared(directory, ask=answers(h2=lagging, h3=answer_of(cluster)))
    assert (found.path, found.identity.member_id, found.bootstrap) == ("join", 77, ())


async def test_bootstrap_detects_two_nodes_with_the_same_name(directory):
    """The second one that starts finds the first at another URL of its own; that is no member."""
    urls = ("http://h:1", "http://h:2", "http://h:3")
    config = BootstrapConfig(name="a", peer_url="http://h:1", initial_cluster=(("a", urls),))
    with pytest.raises(BootstrapError, match=r"http://h:3 to a, but another node answers there"):
        await prepared(directory, config, ask=answers(h3=answer_of(CLUSTER)))
    assert directory.identity is None
    assert (await prepared(directory, config, ask=answers())).path == "start"


async def test_bootstrap_proceeds_if_no_peer_has_seen_this_member_before(directory):
    """Peers of the same cluster that never heard of this member's log are no reason to stop."""
    ask = answers(h2=answer_of(CLUSTER, bootstrapped={CLUSTER.named("b").id}))

    assert (await prepared(directory, ask=ask)).path == "start"
    assert sorted(ask.asked) == ["http://h:2", "http://h:3"]


@pytest.mark.parametrize("known", ["", "5e", "c0ffee"])
@pytest.mark.parametrize("configured", ["", "5e"])
async def test_bootstrap_rejects_a_wrong_cluster_key(directory, configured, known):
    """On a start and on a join alike, before anything is written; not if it is not known."""
    for keyless, answer in ((CONFIG, answer_of(CLUSTER)), (JOINING, answer_of(GROWN))):
        ask = answers(h2=replace(answer, key_id=known))
        config = replace(keyless, key_id=configured)
        if configured and known == "c0ffee":
            with pytest.raises(BootstrapError, match="cluster-key-file holds key 5e, http://h:2"):
                await prepared(directory, config, ask=ask)
            assert directory.identity is None
        else:
            assert (await prepared(directory, config, ask=ask)).path in {"start", "join"}
            (directory.path / "identity.json").unlink()
            directory._identity = None


ADDED = Member(id=77, name="d", peer_urls=("http://h:4",), learner=True, promote=True)
GROWN = CLUSTER.apply(12, MemberChange(kind=ChangeKind.ADD, member=ADDED))
JOINING = BootstrapConfig(
    name="d", peer_url="http://h:4", initial_cluster=(*LISTED, ("d", ("http://h:4",))), is_new=False
)


async def test_joining_node_takes_member_and_cluster_ids_from_the_newest_peer_reply(directory):
    """Of several answers the newest counts; ids come from there, and the log starts empty."""
    ask = answers(h2=answer_of(CLUSTER), h3=answer_of(GROWN))
    found = await prepared(directory, JOINING, ask=ask)

    assert (found.path, found.bootstrap) == ("join", ())
    assert (found.identity.member_id, found.identity.cluster_id) == (77, CLUSTER.cluster_id)
    assert found.expected_membership == GROWN
    assert found.cluster == GROWN.emptied()


@pytest.mark.parametrize(
    ("changes", "complaints"),
    [
        ({"peer_url": "http://h:9"}, ["peer-url is http://h:9", "d at http://h:4"]),
        ({"initial_cluster": (*LISTED[:2], ("d", ("http://h:4",)))}, ["member c .http://h:3. is missing"]),
        (
            {
                "initial_cluster": (
                    ("a", ("http://h:1",)),
                    ("b", ("http://h:8",)),
                    ("x", ("http://h:3",)),
                    ("d", ("http://h:4",)),
                )
            },
            ["names x, which", "gives b the URL http://h:8", "member c .* is missing"],
        ),
    ],
)
async def test_join_error_lists_every_mismatch_between_config_and_cluster(directory, changes, complaints):
    """Names and URLs must be the cluster's; all that differs is told at once."""
    config = replace(JOINING, **changes)
    with pytest.raises(BootstrapError) as caught:
        await prepared(directory, config, ask=answers(h1=answer_of(GROWN), h3=answer_of(GROWN)))
    for complaint in complaints:
        assert caught.match(complaint)
    assert directory.identity is None


async def test_join_succeeds_if_other_members_changed_in_the_meantime(directory):
    """Others came, went or moved while this node was being added: it joins, but only as itself."""
    others = (("a", ("http://h:1",)), ("b", ("http://h:8",)), ("x", ("http://h:3",)))
    told = replace(JOINING, initial_cluster=others, lists_all_members=False)
    elsewhere = replace(told, peer_url="http://h:9")
    with pytest.raises(BootstrapError, match="peer-url is http://h:9, the cluster has d at"):
        await prepared(directory, elsewhere, ask=answers(h1=answer_of(GROWN)))
    found = await prepared(directory, told, ask=answers(h1=answer_of(GROWN)))

    assert (found.path, found.identity.member_id, found.expected_membership) == ("join", 77, GROWN)


async def test_a_joiner_that_no_peer_knows_says_what_it_waits_for(directory):
    with pytest.raises(WaitsError, match="kingbus member add d"):
        await prepared(directory, JOINING, ask=answers(h1=answer_of(CLUSTER)))
    with pytest.raises(WaitsError, match="waits for a, b, c"):
        await prepared(directory, JOINING)
    renamed = replace(JOINING, name="e")
    with pytest.raises(BootstrapError, match="under the name d"):
        await prepared(directory, renamed, ask=answers(h1=answer_of(GROWN)))


async def test_a_member_that_lost_its_log_cannot_join_again(directory):
    """It took part before and its directory is empty: refused, be it a voter or a learner."""
    voter = replace(ADDED, learner=False, promote=False)
    promoted = GROWN.apply(13, MemberChange(kind=ChangeKind.PROMOTE, member=voter))
    knows = replace(answer_of(promoted), bootstrapped=frozenset({77}))
    with pytest.raises(WaitsError, match="taken part in the cluster before"):
        await prepared(directory, JOINING, ask=answers(h1=answer_of(promoted), h2=knows))
    learner = replace(answer_of(GROWN), bootstrapped=frozenset({77}))
    with pytest.raises(WaitsError, match="taken part in the cluster before"):
        await prepared(directory, JOINING, ask=answers(h1=learner))
    assert directory.identity is None

    never_seen = answer_of(GROWN)
    assert (await prepared(directory, JOINING, ask=answers(h1=never_seen))).path == "join"


async def test_join_retries_a_peer_that_does_not_know_the_new_member_yet(directory):
    """A follower that does not know of the new member yet is asked again."""
    turns = iter([CLUSTER, CLUSTER, GROWN])

    async def ask(_url):
        return answer_of(next(turns))

    config = replace(JOINING, initial_cluster=JOINING.initial_cluster)
    one_peer = answers()

    async def only_first(url):
        return await (ask(url) if url.endswith("1") else one_peer(url))

    found = await prepared(directory, config, ask=only_first)
    assert found.identity.member_id == 77


async def test_join_is_refused_if_the_listed_peers_belong_to_different_clusters(directory):
    """When the listed members belong to different clusters, a joiner chooses none."""
    other = replace(GROWN, cluster_id=1)
    with pytest.raises(BootstrapError, match="different clusters"):
        await prepared(directory, JOINING, ask=answers(h1=answer_of(GROWN), h2=answer_of(other)))


async def test_a_restart_uses_the_members_on_disk_and_ignores_the_initial_cluster(directory):
    """With a log, the identity and members on disk count and the initial cluster does not."""
    directory.write_identity_file(identity_of("a"))
    write_something(directory)
    config = replace(CONFIG, initial_cluster=(("a", ("http://h:1",)),), is_new=False)
    found = await prepared(directory, config, members=GROWN.to_record())

    assert (found.path, found.cluster, found.bootstrap) == ("restart", GROWN, ())
    assert found.identity == identity_of("a")
    assert any("ignored" in note for note in found.notes)


async def test_node_restarted_before_applying_any_entry_knows_only_the_cluster_id(directory):
    """A joiner that crashed early knows its cluster's id and nothing else, which is enough."""
    directory.write_identity_file(identity_of("a"))
    write_something(directory)
    found = await prepared(directory)

    assert found.cluster == Cluster(cluster_id=CLUSTER.cluster_id)
    assert found.expected_membership is None


async def test_joiner_restarted_before_applying_entries_remembers_the_cluster_members(directory):
    """Restarted before it applied anything it dials them: one that was removed is told so then."""
    joined = await prepared(directory, JOINING, ask=answers(h1=answer_of(GROWN)))
    write_something(directory)
    found = await prepared(directory, JOINING)
    assert (found.path, found.expected_membership) == ("restart", GROWN)
    assert found.expected_membership == joined.expected_membership
    assert found.cluster == Cluster(cluster_id=CLUSTER.cluster_id)

    found = await prepared(directory, JOINING, members=GROWN.to_record())
    assert found.expected_membership is None, "what is applied counts"


async def test_joining_node_restarted_while_catching_up_keeps_the_newer_member_list(directory):
    """Otherwise it would take the cluster's former key, which its log names, for the right one."""
    await prepared(directory, JOINING, ask=answers(h1=answer_of(GROWN)))
    write_something(directory)
    found = await prepared(directory, JOINING, members=CLUSTER.to_record())
    assert (found.cluster, found.expected_membership) == (CLUSTER, GROWN)


async def test_joining_node_restarted_with_an_empty_log_keeps_its_member_id(directory):
    """As itself, whatever initial-cluster says; not if it took part and has lost its log."""
    await prepared(directory, JOINING, ask=answers(h1=answer_of(GROWN)))
    alone = BootstrapConfig(name="d", peer_url="http://h:4", initial_cluster=(("d", ("http://h:4",)),))
    found = await prepared(directory, alone, ask=answers(h2=answer_of(GROWN)))
    assert (found.path, found.identity.member_id, found.expected_membership) == ("join", 77, GROWN)
    took_part = answer_of(GROWN, bootstrapped={77})
    with pytest.raises(WaitsError, match="taken part in the cluster before"):
        await prepared(directory, alone, ask=answers(h2=took_part))


@pytest.mark.parametrize("kept", [b"", b"\xff", CLUSTER.to_record().SerializeToString()])
async def test_joining_node_starts_even_if_its_saved_member_list_is_corrupt(directory, kept):
    """Damaged, or not of this member: the leader comes by itself."""
    await prepared(directory, JOINING, ask=answers(h1=answer_of(GROWN)))
    write_something(directory)
    (directory.path / "joined.members").write_bytes(kept)
    assert (await prepared(directory, JOINING)).expected_membership is None


async def test_restart_with_a_changed_peer_url_requires_a_prior_member_update(directory):
    """Changed in the file alone it is refused, pointing to the update; agreed on it is fine."""
    directory.write_identity_file(identity_of("a"))
    write_something(directory)
    config = replace(CONFIG, peer_url="http://h:9")
    with pytest.raises(RestartError, match="http://h:9") as caught:
        await prepared(directory, config, members=CLUSTER.to_record())
    assert "member update a --peer-url http://h:9" in caught.value.hint

    moved = CLUSTER.apply(
        9, MemberChange(kind=ChangeKind.UPDATE, member=replace(CLUSTER.named("a"), peer_urls=("http://h:9",)))
    )
    ask = answers(h3=answer_of(moved))
    found = await prepared(directory, config, members=CLUSTER.to_record(), ask=ask)
    assert found.path == "restart"


async def test_a_removed_member_does_not_start_again(directory):
    """Neither where it applied its removal, nor where it was only told of it."""
    directory.write_identity_file(identity_of("a"))
    write_something(directory)
    gone = CLUSTER.apply(9, MemberChange(kind=ChangeKind.REMOVE, member=CLUSTER.named("a")))
    with pytest.raises(MemberRemovedError):
        await prepared(directory, members=gone.to_record())

    assert not has_member_removed_marker(directory)
    write_member_removed_marker(directory, told_by=5)
    assert has_member_removed_marker(directory)
    with pytest.raises(MemberRemovedError):
        await prepared(directory, members=CLUSTER.to_record())


async def test_stored_node_identity_never_changes(directory):
    """A directory whose identity was written for other ids is refused, not rewritten."""
    directory.write_identity_file(identity_of("d", GROWN))
    other = replace(GROWN, members=(*CLUSTER.members, replace(ADDED, id=78)))
    with pytest.raises(WrongNodeIdentityError):
        await prepared(directory, JOINING, ask=answers(h1=answer_of(other)))


async def test_discovery_rpc_returns_cluster_leader_and_already_bootstrapped_members():
    """Over real sockets: a live member tells its cluster, and who has taken part."""
    async with loopback_cluster("a", "b") as cluster:
        leader = await cluster.elect("a")
        for process in cluster.running():
            register_discovery_rpc_handlers(process.transport, process.node, took_part=lambda _: False)
        await eventually(lambda: len(cluster.members["b"].node.cluster) == 2)
        answer = await fetch_cluster_info(cluster.url("b"))

        assert answer.cluster == leader.node.cluster
        assert answer.member_id == cluster.ids["b"]
        assert answer.leader_id == cluster.ids["a"]
        assert answer.bootstrapped == set(cluster.ids.values())


def test_a_cluster_description_round_trips_and_invalid_bytes_are_refused():
    """What a member says of its cluster survives the call; nonsense is a ValueError."""
    answer = answer_of(GROWN, bootstrapped={1, 2})

    assert ClusterInfoReply.decode(answer.encode()) == answer
    for nonsense in (b"", b"[]", b"{}", b'{"cluster_id": 5}', random.Random(1).randbytes(50)):
        with pytest.raises(ValueError, match="not a description of a cluster"):
            ClusterInfoReply.decode(nonsense)


async def test_bootstrap_starts_over_after_a_torn_first_log_write(directory):
    """Also when the others have heard of this member; who joins goes on with what there is."""
    log = RaftLogStore.open(directory.log_path, segment_bytes=SEGMENT_BYTES, reserve_bytes=4 * SEGMENT_BYTES)
    write = RaftLogWriteRequest(entries=[Entry(1, 1)])
    log.write(write)
    log.abandon()
    own = CLUSTER.named("a")
    directory.write_identity_file(identity_of("a"))
    answer = ClusterInfoReply(cluster=CLUSTER, member_id=2, leader_id=2, bootstrapped=frozenset({own.id}))
    ask = answers(h2=answer)

    assert (await prepared(directory, ask=ask)).path == "start"
    joining = replace(CONFIG, is_new=False)
    assert (await prepared(directory, joining, ask=ask)).path == "restart"


@pytest.mark.parametrize(("term", "last", "stale"), [(5, 10, True), (4, 99, True), (5, 11, False), (6, 1, False)])
async def test_stale_data_directory_is_detected_from_the_index_acknowledged_to_the_leader(term, last, stale):
    """A leader that still runs knows what was acknowledged to it; another cluster's does not."""
    own = CLUSTER.named("a")
    answer = ClusterInfoReply(
        cluster=CLUSTER, member_id=2, leader_id=2, bootstrapped=frozenset(), acknowledged={own.id: (5, 11)}
    )
    assert ClusterInfoReply.decode(answer.encode()) == answer
    found = BootstrapResult(path="restart", identity=identity_of("a"), cluster=CLUSTER)
    ask = answers(h2=answer)

    if stale:
        with pytest.raises(StaleDataDirectoryError, match="has acknowledged index 11 in term 5"):
            await require_acked_entries_in_log(found, HardState(term, 0, 0), last, ask=ask)
    else:
        await require_acked_entries_in_log(found, HardState(term, 0, 0), last, ask=ask)
    other = answers(h2=replace(answer, cluster=replace(CLUSTER, cluster_id=9)))
    await require_acked_entries_in_log(found, HardState(1, 0, 0), 1, ask=other)
    await require_acked_entries_in_log(found, HardState(1, 0, 0), 1, ask=answers())


@pytest.mark.parametrize("is_new", [True, False])
async def test_a_member_with_a_database_but_an_empty_log_refuses_to_start(directory, is_new):
    """Whoever loses the log alone lost what it promised, like whoever loses all."""
    config = replace(CONFIG, is_new=is_new)

    with pytest.raises(RestartError, match="its log is empty"):
        await prepared(directory, config, members=CLUSTER.to_record())


def test_an_emptied_member_is_told_the_way_on_with_and_without_a_majority():
    hint = emptied_directory_error("a").hint
    assert "'A lost majority'" in hint
    assert hint.endswith("kingbus member replace a")
