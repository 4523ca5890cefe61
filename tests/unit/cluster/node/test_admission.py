"""When empty nodes may take part in Raft."""

import random
from dataclasses import replace
from itertools import combinations, permutations

import pytest

from kingbus.base.membership.cluster import ChangeKind, Cluster, MemberChange
from kingbus.base.membership.member import Member
from kingbus.cluster.node.admission import Admission, Answers, Wait, WaitKind
from kingbus.cluster.node.bootstrap import BootstrapConfig, decide_start_mode
from kingbus.cluster.node.discovery import ClusterInfoReply, EmptyNodeReply

OLD_LOG = 99


def url(name):
    return f"http://{name}:1"


def listed(names):
    return tuple((name, (url(name),)) for name in names)


def founded(names):
    return replace(Cluster.initial(listed(names)), index=len(names))


CLUSTER = founded("abc")


def empty(name, names="abc", **settings):
    config = BootstrapConfig(name=name, peer_url=url(name), initial_cluster=listed(names), **settings)
    return Admission(config, decide_start_mode(config, identity=None, has_log=False), nonce=1000 + ord(name))


def running(name, cluster=CLUSTER, *, knows="", leads=False, **facts):
    own = cluster.named(name).id
    seen = frozenset(cluster.named(each).id for each in name + knows)
    facts = {"log_id": OLD_LOG, "last_index": 50, "leader_id": own if leads else 0, **facts}
    return {url(name): ClusterInfoReply(cluster=cluster, member_id=own, bootstrapped=seen, **facts)}


def hear(node, members=None, others=()):
    replies = {url(each.reply.name): EmptyNodeReply.decode(each.reply.encode()) for each in others if each is not node}
    return node.decide(Answers(members=members or {}, empty=replies), waited_seconds=60)


def meet(*nodes):
    return [[hear(node, others=nodes) for node in nodes] for _ in range(5)][-1]


@pytest.mark.parametrize("needs_all", [True, False])
def test_a_lone_founder_waits_and_names_the_others(needs_all):
    (wait,) = meet(empty("a", needs_all_founders=needs_all))
    assert (wait.kind, wait.awaited) == (WaitKind.FOUNDERS, ("b", "c"))


@pytest.mark.parametrize("names", list(permutations("abc", 2)))
def test_two_of_three_found_the_cluster_only_if_their_configuration_allows_it(names):
    assert {each.kind for each in meet(*(empty(n, needs_all_founders=True) for n in names))} == {WaitKind.FOUNDERS}
    first, second = meet(*map(empty, names))
    assert first.identity.log_id == second.identity.log_id != 0


@pytest.mark.parametrize("needs_all", [True, False])
@pytest.mark.parametrize("names", ["abc", "abcde"])
def test_founders_begin_one_log_in_any_order_although_answers_are_lost(names, needs_all):
    for seed in range(150 if len(names) == 3 else 30):
        chance, members = random.Random(seed), {}
        nodes = {name: empty(name, names, needs_all_founders=needs_all) for name in names}
        for turn in range(300):
            if not nodes:
                break
            name = chance.choice(sorted(nodes))
            heard = {url(each) for each in names if turn > 40 or chance.random() < 0.6}
            others = [node for each, node in nodes.items() if url(each) in heard]
            outcome = hear(nodes[name], {at: each for at, each in members.items() if at in heard}, others)
            if not isinstance(outcome, Wait):
                del nodes[name]
                members |= running(name, founded(names), log_id=outcome.identity.log_id, last_index=len(names))
        assert not nodes, seed
        assert len({each.log_id for each in members.values()}) == 1, seed


def test_a_founder_that_agreed_starts_although_the_others_have_gone_ahead_and_one_has_stopped():
    nodes = [empty(name, needs_all_founders=True) for name in "abc"]
    log_id = meet(*nodes)[0].identity.log_id
    assert hear(nodes[0], running("b", log_id=log_id)).path == "start"
    assert hear(empty("a"), running("b", log_id=log_id)).awaited == ("c",)


def test_a_node_that_has_heard_of_the_cluster_keeps_a_majority_from_founding_it_again():
    a, b, c, d = (empty(name, "abcde") for name in "abcd")
    assert hear(a, running("e", founded("abcde"), knows="a")).kind is WaitKind.LOST
    assert [each.kind for each in meet(a, b, c, d)] == [WaitKind.LOST, *[WaitKind.FOUNDERS] * 3]


@pytest.mark.parametrize("sender", ["c", "z"])
def test_a_member_that_calls_but_cannot_be_asked_stops_a_founding(sender):
    nodes = empty("a"), empty("b")
    nodes[0].note_invitation(sender, url(sender))
    assert all(isinstance(each, Wait) for each in meet(*nodes))


@pytest.mark.parametrize("settings", [{"names": "abd"}, {"key_id": "other"}, {"is_new": False}])
def test_a_node_with_another_configuration_is_no_fellow_founder(settings):
    wait, _ = meet(empty("a", key_id="key"), empty("b", **settings))
    assert "b has another" in wait.text


def test_the_archive_stops_a_founding_but_no_late_founder():
    a, b = empty("a"), empty("b")
    a.archive_obstacle = Wait(kind=WaitKind.ARCHIVE, text="", action="")
    assert [each.kind for each in meet(a, b)] == [WaitKind.ARCHIVE, WaitKind.FOUNDERS]
    assert hear(a, others=[b]).awaited == ("c",)
    assert hear(a, running("b", leads=True)).identity.log_id == OLD_LOG


@pytest.mark.parametrize("names", ["ab", "abc", "abcd", "abcde"])
def test_members_that_never_saw_the_node_admit_it_only_if_no_majority_could_have_run_without_them(names):
    for count in range(1, len(names)):
        for answering in combinations(names[1:], count):
            members = {at: each for name in answering for at, each in running(name, founded(names)).items()}
            assert isinstance(hear(empty("a", names), members), Wait) == (2 * (len(names) - count) > len(names))


@pytest.mark.parametrize("facts", [{"is_current": False}, {"last_index": 49}])
def test_a_member_that_replays_its_log_or_is_behind_leaves_the_word_to_the_leader(facts):
    assert hear(empty("a"), running("b") | running("c", **facts)).kind is WaitKind.MEMBERS
    assert hear(empty("a"), running("b", leads=True) | running("c", **facts)).path == "start"


@pytest.mark.parametrize("is_new", [True, False])
def test_a_node_that_starts_before_it_is_added_joins_afterwards(is_new):
    node = empty("d", "abcd", is_new=is_new)
    assert hear(node, running("a", leads=True)).action.endswith("kingbus member add d --peer-url http://d:1")
    grown = CLUSTER.apply(60, MemberChange(kind=ChangeKind.ADD, member=Member(id=7, name="d", peer_urls=(url("d"),))))
    found = hear(node, running("a", grown, leads=True))
    assert (found.path, found.identity.member_id, found.identity.log_id) == ("join", 7, OLD_LOG)


@pytest.mark.parametrize("nonsense", [b"", b"[]", b"{}", replace(empty("a").reply, log_id=-1).encode()])
def test_a_malformed_answer_is_refused(nonsense):
    with pytest.raises(ValueError, match="not a description of an empty node"):
        EmptyNodeReply.decode(nonsense)


def test_a_founder_keeps_the_log_id_with_which_another_may_just_have_begun():
    for names in permutations("abc"):
        first, second, third = map(empty, names)
        nodes = first, second, third
        for node in nodes:
            hear(node)
        hear(first, others=[third])
        hear(second, others=[third])
        on_its_way = {url(each.reply.name): each.reply for each in (first, third)}
        begun = hear(third, others=[second])
        if not isinstance(begun, Wait):
            second.decide(Answers(empty=on_its_way), waited_seconds=60)
            assert second.reply.log_id == begun.identity.log_id


def wiped(names, founders="abc", cluster=CLUSTER, teller="c", **settings):
    """Empty nodes that have heard of the cluster before `teller` fell silent."""
    nodes = [empty(name, founders, **settings) for name in names]
    for node in nodes:
        hear(node, running(teller, cluster, knows=names))
    return nodes


@pytest.mark.parametrize("needs_all", [True, False])
def test_nodes_that_were_all_wiped_wait_and_name_the_restart_that_founds_a_cluster(needs_all):
    nodes = [*wiped("ab", needs_all_founders=needs_all), empty("c", needs_all_founders=needs_all)]
    for restarted, name in enumerate("ab"):
        for wait in meet(*nodes):
            assert wait.kind is WaitKind.ALL_EMPTY
            assert wait.action.startswith("Mount")
            assert "empty log: restart all nodes" in wait.action
        nodes[restarted] = empty(name, needs_all_founders=needs_all)
    assert {each.path for each in meet(*nodes)} == {"start"}


def test_no_fresh_start_is_advised_while_a_member_is_silent():
    assert not any("afresh" in each.action for each in meet(*wiped("ab")))
    # Only a and b have heard of the member that was added later.
    nodes = *wiped("ab", cluster=founded("abcd")), empty("c")
    assert not any("afresh" in each.action for each in meet(*nodes))


def test_wiped_nodes_put_the_archive_before_a_fresh_start():
    nodes = [*wiped("ab"), empty("c")]
    for node in nodes:
        node.archive_obstacle = Wait(kind=WaitKind.ARCHIVE, text="it has a log", action="restore it")
    assert {each.action for each in meet(*nodes)} == {"restore it"}


def test_wiped_nodes_that_may_not_found_a_cluster_name_the_setting():
    assert all("initial-cluster-state: new" in each.action for each in meet(*(empty(n, is_new=False) for n in "abc")))


def test_a_joiner_beside_new_founders_advises_no_fresh_start():
    nodes = empty("a", "ab"), empty("b", "ab"), empty("c", is_new=False)
    assert meet(*nodes)[-1].kind is WaitKind.MEMBERS


def test_a_listed_node_asks_to_be_added_only_where_there_is_a_leader():
    node = empty("d", "abcde", joins_by_itself=True)
    assert hear(node, running("a")).kind is WaitKind.UNLISTED
    assert not node.urls_to_ask_for_addition
    hear(node, running("a", leads=True, has_leader=True))
    assert node.urls_to_ask_for_addition == [url("a")]


def test_a_node_asks_to_be_added_although_a_follower_has_replayed_its_former_member():
    node = empty("c", joins_by_itself=True)
    smaller = CLUSTER.apply(9, MemberChange(kind=ChangeKind.REMOVE, member=CLUSTER.named("c")))
    hear(node, running("b", knows="c", has_leader=True))
    hear(node, running("a", smaller, leads=True, has_leader=True))
    assert node.urls_to_ask_for_addition == [url("a")]


def test_a_node_that_has_seen_its_member_removed_asks_only_a_recovered_cluster():
    node, facts = empty("c", joins_by_itself=True), {"leads": True, "has_leader": True}
    assert hear(node, running("a", knows="c", **facts)).kind is WaitKind.LOST
    smaller = CLUSTER.apply(9, MemberChange(kind=ChangeKind.REMOVE, member=CLUSTER.named("c")))
    hear(node, running("a", smaller, **facts))
    assert not node.urls_to_ask_for_addition
    hear(node, running("a", replace(smaller, cluster_id=7), **facts))
    assert node.urls_to_ask_for_addition
