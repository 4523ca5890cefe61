"""The next step of `source failover --as`, for what relay and servers report."""

from dataclasses import replace
from functools import partial
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus.base.errors import UnacceptedRiskError
from kingbus.base.inputs.addresses import Address
from kingbus.failover.promotion.candidate import predict_facts
from kingbus.failover.promotion.observations import (
    PromotionObservations,
    PromotionStepKind,
    has_old_source_lost_its_data,
    list_channels_to_other_primaries,
)
from kingbus.failover.promotion.steps import next_promotion_step
from kingbus.failover.promotion.watchdog import StallClock, WritePause
from kingbus.failover.shared import statements
from kingbus.failover.shared.observations import (
    OldSourceReachability,
    OldSourceState,
    PromotionError,
    PromotionRecord,
    RelayState,
    SettingsBeforeFence,
)
from kingbus.failover.shared.relay import relay_state
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.protocol.providers import Hosting
from kingbus.mysql.servers import attachment
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.privileges import ALL_PRIVILEGES_GRANTS, Grants
from kingbus.mysql.servers.replica_status import ReplicaStatus, ReplicationThreadError
from kingbus.mysql.servers.semi_sync import SemiSyncState
from kingbus.relay.source.choice.ranking import PromotionAssessment

A = "50b5308f-e4f4-11f1-a9f2-02fc00000001"
MYSQL, MARIADB = (
    ReplicationSqlDialect.from_flavor_and_version("mysql", "8.4.2"),
    ReplicationSqlDialect.from_flavor_and_version("mariadb", "10.11.18-MariaDB"),
)
READ_ONLY = frozenset(("read_only", "super_read_only"))
ON = SemiSyncState(word="source", settings={"enabled": "ON", "timeout": "600000"}, is_waiting=True)
OFF = SemiSyncState(word="source", settings={"enabled": "OFF", "timeout": "10000"})
SWITCHED = frozenset({(PromotionStepKind.SEMI_SYNC, "")})
DETACHED = SWITCHED | {(PromotionStepKind.DETACH, "")}


def upto(last: int) -> GtidSet:
    return GtidSet.parse(f"{A}:1-{last}")


running = partial(ReplicaStatus, receives="Yes", applies=True)
RELAYED = running(address="relay:3390", received=upto(9))
DIRECT = running(name="direct", address="vip:3306", source_uuid=A, received=upto(9))
ELSEWHERE = running(name="other", address="other:3306", received=GtidSet())
OLD = DatabaseServerFacts(
    address="old:3306", dialect=MYSQL, uuid=A, server_id=1, executed=upto(9), semi_sync=ON, grants=ALL_PRIVILEGES_GRANTS
)
NEW = replace(OLD, address="new:3306", uuid="b", guards=READ_ONLY, semi_sync=OFF, links=(RELAYED,))
RELAY = RelayState(
    is_changed=False,
    executed=upto(9),
    asks_for_semi_sync=True,
    is_semi_sync_active=True,
    old_source_address="old:3306",
    former_source_uuid=A,
    former_source_semi_sync_settings=ON.settings,
    own=frozenset({"relay:3390"}),
    upstream=frozenset({"old:3306", A}),
)
CHANGED = replace(RELAY, is_changed=True)
LOST = OldSourceState(reach=OldSourceReachability.LOST)
LAGS = PromotionAssessment(verdict="behind", missing=5, seconds_behind=60)


def old(**changes: Any) -> OldSourceState:
    return OldSourceState(reach=OldSourceReachability.ANSWERS, state=replace(OLD, **changes))


def new(*links: ReplicaStatus, **changes: Any) -> DatabaseServerFacts:
    return replace(NEW, links=links, **changes)


def scene(**changes: Any) -> PromotionObservations:
    return replace(
        PromotionObservations(relay=RELAY, verdict=PromotionAssessment(verdict="ready"), old=LOST, new=NEW), **changes
    )


UNASKED = PromotionAssessment(verdict="unreachable")
READY = new(RELAYED, semi_sync=ON)
STOPPED = {"receives": "No", "applies": False}
LOCKED = replace(old(dialect=MARIADB, guards=frozenset({"read_only"})), holds_global_read_lock=True)


@pytest.mark.parametrize(
    ("kind", "given_"),
    [
        (PromotionStepKind.INSTALL, scene(old=old(), new=new(RELAYED, semi_sync=None))),
        (PromotionStepKind.FENCE, scene(old=old())),
        (PromotionStepKind.FENCE, scene(old=old(guards=frozenset({"read_only"})))),
        (PromotionStepKind.FENCE, scene(old=old(), relay=CHANGED)),
        (PromotionStepKind.FENCE, scene(old=replace(LOCKED, holds_global_read_lock=False))),
        (PromotionStepKind.EXPEL, scene(old=replace(LOCKED, has_writers=True))),
        # Writes go on while the candidate is far behind, unless it does not gain on them.
        (PromotionStepKind.WAIT, scene(old=old(), verdict=LAGS)),
        (PromotionStepKind.FENCE, scene(old=old(), verdict=LAGS, is_late=True)),
        (PromotionStepKind.WAIT, scene(old=old(guards=READ_ONLY, executed=upto(10)))),
        (PromotionStepKind.SEMI_SYNC, scene(old=old(guards=READ_ONLY, executed=upto(10)), accepts_data_loss=True)),
        (PromotionStepKind.START, scene(verdict=LAGS, new=new(replace(RELAYED, **STOPPED)))),
        (PromotionStepKind.ATTACH, scene(verdict=LAGS, new=new(DIRECT))),
        (PromotionStepKind.ATTACH, scene(verdict=LAGS, is_candidate_stalled=True)),
        (PromotionStepKind.WAIT, scene(verdict=LAGS, is_candidate_stalled=True, new=new(RELAYED, executed=upto(4)))),
        (PromotionStepKind.RELEASE, scene(verdict=LAGS, new=new(RELAYED, semi_sync=replace(ON, waiting=1)))),
        (PromotionStepKind.APPLY, scene(new=new(replace(DIRECT, received=upto(10), **STOPPED)))),
        (PromotionStepKind.CUT, scene(new=new(DIRECT))),
        # The relay has changed to a direct replica before, which has yet to get the rest.
        (PromotionStepKind.WAIT, scene(relay=CHANGED, old=old(guards=READ_ONLY, executed=upto(12)), new=new(DIRECT))),
        (
            PromotionStepKind.START,
            scene(relay=CHANGED, old=old(guards=READ_ONLY, executed=upto(12)), new=new(replace(DIRECT, **STOPPED))),
        ),
        (PromotionStepKind.WAIT, scene(new=new(replace(DIRECT, received=upto(10), receives="No")))),
        (PromotionStepKind.SEMI_SYNC, scene()),
        (PromotionStepKind.CHANGE, scene(relay=replace(RELAY, asks_for_semi_sync=False))),
        (PromotionStepKind.CHANGE, scene(relay=replace(RELAY, former_source_semi_sync_settings=OFF.settings))),
        (PromotionStepKind.CHANGE, scene(new=new(RELAYED, semi_sync=ON), done=SWITCHED)),
        (PromotionStepKind.DETACH, scene(relay=CHANGED, new=new(RELAYED, semi_sync=ON), done=SWITCHED)),
        (PromotionStepKind.OPEN, scene(relay=CHANGED, new=new(ELSEWHERE, semi_sync=ON), done=DETACHED)),
        # The receiver has the only connection that its account may open.
        (PromotionStepKind.DETACH, scene(relay=CHANGED, verdict=UNASKED, new=READY, done=SWITCHED)),
        (PromotionStepKind.WAIT, scene(relay=replace(CHANGED, status="error"), verdict=UNASKED, new=READY)),
        (PromotionStepKind.WAIT, scene(verdict=UNASKED, new=READY, done=SWITCHED)),
        (PromotionStepKind.WAIT, scene(relay=CHANGED, new=new(semi_sync=replace(ON, is_waiting=False)), done=SWITCHED)),
        (
            PromotionStepKind.WAIT,
            scene(relay=replace(CHANGED, status="connecting"), new=new(semi_sync=ON), done=SWITCHED),
        ),
        (PromotionStepKind.DONE, scene(relay=CHANGED, new=new(semi_sync=ON, guards=frozenset()))),
    ],
)
def test_next_promotion_step_is_chosen_from_server_and_relay_state(
    kind: PromotionStepKind, given_: PromotionObservations
) -> None:
    assert next_promotion_step(given_).kind is kind


@pytest.mark.parametrize(
    ("text", "given_"),
    [
        ("errant", scene(verdict=PromotionAssessment(verdict="unfit", reason="errant"), old=old())),
        ("is alive", scene(old=OldSourceState(reach=OldSourceReachability.HIDDEN))),
        ("log_slave_updates=OFF", scene(new=new(dialect=MARIADB, unlogged="log_slave_updates"))),
        (
            "binary log lacks the end",
            scene(
                relay=replace(RELAY, executed=GtidSet.parse("0-1-5")),
                new=new(replace(RELAYED, received=None), dialect=MARIADB, executed=GtidSet.parse("0-1-5")),
                verdict=LAGS,
                is_candidate_stalled=True,
            ),
        ),
        ("backup", scene(old=old(), new=new(RELAYED, backup_lock="LOCK INSTANCE FOR BACKUP"))),
        ("own primary", scene(new=new(is_in_group=True))),
        ("to set up and", scene(new=new(grants=Grants(lines=["GRANT SUPER ON *.* TO u"])))),
        ("old:3306 .* to set read-only", scene(old=old(grants=Grants()))),
        ("old:3306 that are needed to read the replica", scene(old=old(guards=READ_ONLY, grants=Grants()))),
        ("is stopped", scene(relay=replace(RELAY, status="stopped"), old=old(executed=upto(10)))),
        (
            "Duplicate",
            scene(
                verdict=LAGS,
                new=new(replace(RELAYED, applies=False, apply_error=ReplicationThreadError(1062, "Duplicate"))),
                done=frozenset({(PromotionStepKind.START, "")}),
            ),
        ),
    ],
)
def test_unsafe_promotion_raises_an_error_with_the_reason(text: str, given_: PromotionObservations) -> None:
    with pytest.raises(PromotionError, match=text):
        next_promotion_step(given_)


_SETS = st.sampled_from([upto(9), upto(10)])
_GUARDS = st.sampled_from([frozenset[str](), READ_ONLY])
_LINKS = st.builds(
    replace,
    st.sampled_from([RELAYED, DIRECT, ELSEWHERE]),
    receives=st.sampled_from(["Yes", "No"]),
    applies=st.booleans(),
    received=_SETS,
)


@given(
    st.builds(
        scene,
        relay=st.builds(
            replace,
            st.sampled_from([RELAY, CHANGED]),
            status=st.sampled_from(["running", "connecting"]),
            is_semi_sync_active=st.booleans(),
        ),
        verdict=st.sampled_from([PromotionAssessment(verdict="ready"), LAGS]),
        old=st.just(LOST) | st.builds(old, guards=_GUARDS, executed=_SETS),
        new=st.builds(
            replace,
            st.just(NEW),
            links=st.lists(_LINKS, max_size=2, unique_by=lambda link: link.name).map(tuple),
            guards=_GUARDS,
            semi_sync=st.sampled_from([None, OFF, ON]),
        ),
        done=st.sampled_from([frozenset(), SWITCHED]),
    )
)
def test_promotion_steps_are_chosen_only_when_their_preconditions_hold(now: PromotionObservations) -> None:
    try:
        step = next_promotion_step(now)
    except PromotionError:
        return  # a refusal gives nothing up
    ours = [link for link in now.new.links if link.name != ELSEWHERE.name]
    assert all(link in ours for link in step.links)
    if step.kind not in {
        PromotionStepKind.CHANGE,
        PromotionStepKind.DETACH,
        PromotionStepKind.OPEN,
        PromotionStepKind.DONE,
    }:
        return
    assert not now.verdict.missing
    assert now.new.semi_sync == ON
    assert now.old.state is None or now.old.state.guards
    for link in ours:
        assert link.name != DIRECT.name or (link.receives, link.received) == ("No", upto(9))
    assert now.relay.is_changed == (step.kind is not PromotionStepKind.CHANGE)
    if step.kind is not PromotionStepKind.DONE and (ours or now.new.guards):
        assert now.old.state is None or now.old.state.executed == upto(9)
    if step.kind in {PromotionStepKind.OPEN, PromotionStepKind.DONE}:
        assert (ours, now.relay.status, now.relay.is_semi_sync_active) == ([], "running", True)


def test_new_source_does_not_wait_for_more_semi_sync_replicas_than_exist() -> None:
    two = {"wait_for_replica_count": "2"}
    own = replace(OFF, settings={"wait_for_replica_count": "1"})
    assert statements.choose_new_source_semi_sync_settings(two, own, is_pulled_from=False) == own.settings
    assert statements.choose_new_source_semi_sync_settings(two, replace(own, clients=1), is_pulled_from=False) == two


CONNECTING = {
    **dict.fromkeys(("error", "executed_gtid_set", "purged_gtid_set", "given_up_gtid_set", "harmless_gtid_set"), ""),
    **dict.fromkeys(("mysql_user", "hung_source", "known_loss", "safety_doubt"), ""),
    "status": "connecting",
    "hosting": "own",
    "differing": [],
    "keeps_instances": True,
    "keeps_promotions": True,
}


@pytest.mark.parametrize(
    ("more", "is_changed"),
    [
        ({"current_addr": "new:1", "retired": [{"mysql_addr": "old:1"}]}, True),
        ({"current_addr": "old:1", "retired": [{"mysql_addr": "older:1"}]}, False),
    ],
)
def test_promotion_identifies_the_old_source_before_and_after_the_relay_switches(
    more: dict[str, Any], is_changed: bool
) -> None:
    status = CONNECTING | {"semi_sync": False}
    status |= {"semi_sync_active": False, "syncer_uuid": A, "syncer_id": 7}
    status |= {"mysql_addr": "old:1", "mysql_addrs": ["old:1", "new:1"]}
    found = relay_state(status | more, [], to="new:1")
    assert (found.is_changed, found.old_source_address) == (is_changed, "old:1")


@pytest.mark.parametrize(("own", "predecessors", "known"), [("OFF", "ON", "OFF"), ("", "ON", "ON"), ("", "OFF", "")])
def test_promotion_ignores_semi_sync_settings_of_a_previously_demoted_source(
    own: str, predecessors: str, known: str
) -> None:
    status = CONNECTING | {"semi_sync": True}
    status |= {"semi_sync_active": False, "syncer_uuid": A, "syncer_id": 7, "current_addr": "old:1"}
    status |= {"source_semi_sync": {"enabled": own} if own else None, "mysql_addrs": []}
    status["retired"] = [{"mysql_addr": "older:1", "semi_sync": {"enabled": predecessors}}]
    settings = relay_state(status, [], to="new:1").former_source_semi_sync_settings
    assert settings == ({"enabled": known} if known else None)


FOLLOWING = running(address="up:3306", received=upto(9))
ALONE = replace(CHANGED, old_source_address="", former_source_uuid="", upstream=frozenset())
"""The relay has always pulled from the candidate."""


def following(link: ReplicaStatus = FOLLOWING, relay: RelayState = ALONE, **changes: Any) -> PromotionObservations:
    """The candidate replicates from a server that the relay does not pull from."""
    upstream = replace(old(address=link.address, **changes), address=link.address)
    former = old(guards=READ_ONLY) if relay.old_source_address else OldSourceState(reach=OldSourceReachability.GONE)
    return scene(relay=relay, old=former, new=new(link, semi_sync=ON), upstreams=(upstream,), done=SWITCHED)


@pytest.mark.parametrize(
    ("relay", "links", "wanted"),
    [
        (ALONE, [FOLLOWING], [FOLLOWING]),
        (RELAY, [FOLLOWING], [FOLLOWING]),
        (CHANGED, [FOLLOWING], [FOLLOWING]),
        (replace(ALONE, upstream=frozenset({A})), [DIRECT, ELSEWHERE], [DIRECT]),
        (RELAY, [DIRECT, FOLLOWING], []),
        (RELAY, [RELAYED, ELSEWHERE], []),
        (RELAY, [RELAYED], []),
        (ALONE, [ELSEWHERE], []),
    ],
)
def test_promotion_ignores_candidate_channels_that_replicate_unrelated_data(
    relay: RelayState, links: list[ReplicaStatus], wanted: list[ReplicaStatus]
) -> None:
    assert list(list_channels_to_other_primaries(relay, new(*links))) == wanted


@pytest.mark.parametrize("relay", [ALONE, RELAY, CHANGED])
@pytest.mark.parametrize(
    ("kind", "link", "upstream"),
    [
        (PromotionStepKind.FENCE, {}, {}),
        (PromotionStepKind.FENCE, STOPPED, {}),
        (PromotionStepKind.FENCE, {}, {"executed": upto(12)}),
        (PromotionStepKind.START, STOPPED, {"executed": upto(12)}),
        (PromotionStepKind.WAIT, {"receives": "Connecting"}, {"executed": upto(12)}),
        (PromotionStepKind.WAIT, {"seconds_behind": 60}, {"executed": upto(12)}),
        (PromotionStepKind.WAIT, {}, {"executed": upto(12), "guards": READ_ONLY}),
        (PromotionStepKind.CUT, {}, {"guards": READ_ONLY}),
    ],
)
def test_promotion_first_fences_and_drains_the_candidates_upstream_server(
    relay: RelayState, kind: PromotionStepKind, link: dict[str, Any], upstream: dict[str, Any]
) -> None:
    now = following(replace(FOLLOWING, **link), relay, **upstream)
    step = next_promotion_step(now)
    assert (step.kind, step.old) == (kind, now.upstreams[0] if kind is PromotionStepKind.FENCE else None)


def test_every_statement_that_attaches_a_replica_can_be_rolled_back() -> None:
    server, node = new(RELAYED, dialect=MARIADB), Address.parse("relay:3391")
    each = statements.attach_to_relay_statements(server, [RELAYED], {}, node, user="u", password="p", tls=False)
    removal = attachment.remove_channels_statements(MARIADB, [statements.PROMOTION_CHANNEL_NAME])
    assert list(each.values()) == [["START SLAVE ''"], removal, []]
    assert statements.can_add_channel_to_node(server, node)
    assert not statements.can_add_channel_to_node(server, Address.parse(RELAYED.address))


@pytest.mark.parametrize(
    ("given_", "words"),
    [
        *(
            (replace(following(), upstreams=(OldSourceState(reach=reach, address="up:3306"),)), "is alive")
            for reach in (OldSourceReachability.HIDDEN, OldSourceReachability.LOST)
        ),
        (following(links=(ELSEWHERE,)), "up:3306 replicates from other:3306, which is alive"),
        (scene(relay=ALONE, new=new(ELSEWHERE)), "other:3306, which is alive"),
        (scene(new=new(ELSEWHERE)), "other:3306, which is alive"),
        (scene(relay=CHANGED, old=old(guards=READ_ONLY, executed=upto(12))), f"lack: {A}:10-12"),
    ],
)
def test_promotion_risking_two_writers_or_lost_commits_requires_accept_loss(
    given_: PromotionObservations, words: str
) -> None:
    with pytest.raises(PromotionError, match=words):
        next_promotion_step(given_)
    assert next_promotion_step(replace(given_, accepts_data_loss=True))


DO_DB = {"binlog_do_db": "shop"}
CLOSE = PromotionAssessment(verdict="behind", missing=1000, seconds_behind=1)


@pytest.mark.parametrize(
    ("candidate", "words"),
    [
        (new(replace(RELAYED, filters=("Replicate_Do_DB=shop",))), "Replicate_Do_DB=shop"),
        (new(replace(DIRECT, filters=("Replicate_Ignore_DB=log",))), "Replicate_Ignore_DB=log"),
        (new(filters=("replicate_do_db=shop",)), "replicate_do_db=shop"),
        (new(RELAYED, binlog_filters=DO_DB), "binlog_do_db=shop"),
        (new(replace(RELAYED, delay=3600)), "delay of 3600 s"),
        (new(RELAYED, skips=("replica_skip_errors=1062",)), "replica_skip_errors=1062"),
    ],
)
def test_ineligible_candidate_is_refused_before_the_old_source_is_fenced(
    candidate: DatabaseServerFacts, words: str
) -> None:
    """No option overrides that. Past the point of no return it would leave no writable server."""
    for former in (old(binlog_filters={}), LOST):
        for accepts_loss in (False, True):
            with pytest.raises(PromotionError, match=words):
                next_promotion_step(scene(old=former, new=candidate, accepts_data_loss=accepts_loss))
    record = PromotionRecord(id=1, state="switched", replaces="old:3306", candidate="new:3306")
    assert next_promotion_step(scene(relay=replace(CHANGED, promotion=record), new=candidate))


def test_harmless_replication_filters_do_not_block_promotion() -> None:
    other_data = replace(ELSEWHERE, filters=("Replicate_Do_DB=x",), delay=3600)
    assert next_promotion_step(scene(old=old(), new=new(RELAYED, other_data))).kind is PromotionStepKind.FENCE
    alike = scene(old=old(binlog_filters=DO_DB), new=new(RELAYED, binlog_filters=DO_DB))
    assert next_promotion_step(alike).kind is PromotionStepKind.FENCE


@pytest.mark.parametrize("reach", [OldSourceReachability.LOST, OldSourceReachability.GONE])
def test_promotion_needs_accept_loss_if_the_source_died_while_semi_sync_was_off(reach: OldSourceReachability) -> None:
    now = scene(relay=replace(RELAY, known_loss="semi-sync was off"), old=OldSourceState(reach=reach))
    with pytest.raises(PromotionError, match="semi-sync was off") as refusal:
        next_promotion_step(now)
    assert "--accept-loss" in refusal.value.hint
    assert next_promotion_step(replace(now, accepts_data_loss=True)).kind is PromotionStepKind.SEMI_SYNC
    assert next_promotion_step(replace(now, old=old())).kind is PromotionStepKind.FENCE, "it is drained instead"


def test_a_site_that_is_only_a_relay_promotes_nothing_unasked_while_its_source_is_away() -> None:
    now = scene(relay=replace(RELAY, hosting=Hosting.PRESUMED))
    with pytest.raises(UnacceptedRiskError, match="only a relay"):
        next_promotion_step(now)
    assert next_promotion_step(replace(now, accepts_data_loss=True)).kind is PromotionStepKind.SEMI_SYNC
    assert next_promotion_step(replace(now, old=old())).kind is PromotionStepKind.FENCE


def test_guard_aborts_promotion_if_the_old_source_returns_even_as_read_only() -> None:
    with pytest.raises(PromotionError, match="the relay reaches"):
        next_promotion_step(scene(old=old(), by_guard=True))
    restarted = scene(old=old(guards=frozenset({"read_only"})), by_guard=True)
    with pytest.raises(PromotionError, match="again"):
        next_promotion_step(restarted)


def test_promotion_continues_if_the_old_source_comes_back_with_its_data_wiped() -> None:
    now = scene(relay=replace(RELAY, status="error", has_source_lost_transactions=True), is_cut_off=True)
    reused = partial(old, executed=upto(12), semi_sync=OFF)
    assert next_promotion_step(replace(now, old=reused())).kind is PromotionStepKind.FENCE
    assert next_promotion_step(replace(now, old=reused(guards=READ_ONLY))).kind is PromotionStepKind.SEMI_SYNC
    assert next_promotion_step(
        replace(now, old=OldSourceState(reach=OldSourceReachability.HIDDEN, is_login_denied=True))
    )
    with pytest.raises(PromotionError, match="is alive"):
        next_promotion_step(replace(now, old=OldSourceState(reach=OldSourceReachability.HIDDEN)))
    assert has_old_source_lost_its_data(RELAY, replace(OLD, executed=upto(4), purged=upto(4)))
    assert not has_old_source_lost_its_data(RELAY, replace(OLD, executed=upto(4)))


def test_source_with_too_many_connections_is_not_considered_dead() -> None:
    assert (
        next_promotion_step(scene(old=OldSourceState(reach=OldSourceReachability.FULL))).kind is PromotionStepKind.WAIT
    )


@pytest.mark.parametrize(
    ("rate", "seconds_left", "kind"),
    [
        (1000, 60, PromotionStepKind.FENCE),
        (0, 60, PromotionStepKind.WAIT),
        (50, 3600, PromotionStepKind.WAIT),  # applications would stand for 20 s
        (200, 4, PromotionStepKind.WAIT),  # the time would be over first
        (1000, -1, PromotionStepKind.WAIT),
    ],
)
@pytest.mark.parametrize("is_late", [False, True])
def test_promotion_fences_the_old_source_only_if_the_candidate_can_catch_up_in_time(
    rate: float, seconds_left: float, kind: PromotionStepKind, is_late: bool
) -> None:
    """At the relay's source, and at a server that only the candidate replicates from."""
    for now in (scene(old=old(), verdict=CLOSE), following(executed=upto(1009))):
        timed = replace(now, applied_transactions_per_second=rate, seconds_left=seconds_left, is_late=is_late)
        assert next_promotion_step(timed).kind is kind


@pytest.mark.parametrize(
    ("is_cut_off", "status", "semi_sync", "kind"),
    [
        (True, "connecting", ON, PromotionStepKind.SEMI_SYNC),
        (False, "connecting", ON, PromotionStepKind.WAIT),
        (True, "running", ON, PromotionStepKind.WAIT),
        (True, "connecting", replace(ON, is_waiting=False), PromotionStepKind.WAIT),
        (True, "connecting", OFF, PromotionStepKind.WAIT),
        (True, "connecting", None, PromotionStepKind.WAIT),
    ],
)
def test_promotion_discards_old_source_transactions_only_if_never_acknowledged(
    is_cut_off: bool, status: str, semi_sync: SemiSyncState | None, kind: PromotionStepKind
) -> None:
    """It is made read-only all the same."""
    now = scene(relay=replace(RELAY, status=status), is_cut_off=is_cut_off)
    ahead = partial(old, executed=upto(12), semi_sync=semi_sync)
    assert next_promotion_step(replace(now, old=ahead())).kind is PromotionStepKind.FENCE
    assert next_promotion_step(replace(now, old=ahead(guards=READ_ONLY))).kind is kind
    restarted = replace(now, old=ahead(guards=READ_ONLY), may_have_lacked_semi_sync=True)
    assert next_promotion_step(restarted).kind is PromotionStepKind.WAIT


def test_promotion_does_not_fence_a_source_with_possible_data_loss_again_after_restart() -> None:
    """A call-off would take its read-only for the fence, and would make the source writable."""
    restarted = old(guards=frozenset({"read_only"}))

    def after_note_of(source: OldSourceState, *, is_suspect: bool) -> PromotionObservations:
        record = PromotionRecord(id=1, state="begun", replaces="old:3306", candidate="new:3306")
        relay = replace(RELAY, promotion=replace(record, fenced=(SettingsBeforeFence.from_server_facts(source.state),)))
        found = replace(restarted, address="old:3306")
        return scene(relay=relay, old=found, may_old_source_lack_rows=is_suspect)

    with pytest.raises(PromotionError, match="has restarted during the promotion"):
        next_promotion_step(after_note_of(old(), is_suspect=True))
    assert next_promotion_step(after_note_of(old(), is_suspect=False)).kind is PromotionStepKind.FENCE
    assert next_promotion_step(after_note_of(restarted, is_suspect=True)).kind is PromotionStepKind.FENCE


def test_one_look_at_the_candidate_serves_until_it_is_detached() -> None:
    now, taken = scene(), []
    while True:
        taken.append(kind := next_promotion_step(now).kind)
        if (facts := predict_facts(now, kind)) is None:
            break
        relay = CHANGED if kind is PromotionStepKind.CHANGE else now.relay
        now = replace(now, new=facts, relay=relay, done=now.done | {(kind, "")})
    assert [each.name for each in taken] == ["SEMI_SYNC", "CHANGE", "DETACH"]


@pytest.mark.parametrize("facts", [new(), new(ELSEWHERE), new(RELAYED, guards=frozenset())])
def test_a_detached_or_writable_candidate_is_always_asked(facts: DatabaseServerFacts) -> None:
    assert not any(predict_facts(scene(new=facts), kind) for kind in PromotionStepKind)


def test_source_stays_writable_while_the_candidate_gains_on_a_backlog_of_seconds() -> None:
    gaining = scene(old=old(), verdict=CLOSE, applied_transactions_per_second=CLOSE.missing / 7)
    assert next_promotion_step(gaining).kind is PromotionStepKind.WAIT
    assert next_promotion_step(replace(gaining, is_falling_behind=True)).kind is PromotionStepKind.FENCE


def test_candidate_that_cannot_leave_a_dead_node_is_attached_at_once() -> None:
    dialect = ReplicationSqlDialect.from_flavor_and_version("mysql", "5.7.44")
    waiting = scene(verdict=LAGS, new=new(replace(RELAYED, receives="Connecting"), dialect=dialect))
    assert next_promotion_step(waiting).kind is PromotionStepKind.WAIT
    assert next_promotion_step(replace(waiting, relay=replace(RELAY, down=RELAY.own))).kind is PromotionStepKind.ATTACH


def test_repeated_switchover_limits_the_pause_even_if_the_relay_stops_pulling() -> None:
    fenced = (SettingsBeforeFence.from_server_facts(OLD),)
    relay = replace(RELAY, promotion=PromotionRecord(state="begun", replaces="", candidate="", fenced=fenced))
    resumed, pause = scene(relay=relay, old=replace(old(guards=READ_ONLY), address=OLD.address)), WritePause()
    pause.note(resumed, 0)
    pause.note(replace(resumed, relay=replace(relay, status="connecting")), 5)
    assert (pause.is_too_long(9), pause.is_too_long(10)) == (False, True)
    for no_way_back in (replace(resumed, old=LOST), replace(resumed, relay=CHANGED), replace(resumed, is_cut_off=True)):
        pause.note(no_way_back, 11)
        assert not pause.is_too_long(11)


def test_stall_ignores_repeated_states_and_waits_for_others() -> None:
    now = 0
    stall = StallClock(lambda: now)
    for state in "abab":
        now += 1
        stall.note_state(state)
        stall.note_changed_rows(7)
    with stall.excused():
        now += 60
    assert stall.seconds == 2
    stall.note_changed_rows(8)
    assert stall.seconds == 0


@pytest.mark.parametrize("settings", [None, OFF.settings, {**ON.settings, "timeout": "10000"}])
def test_hung_source_that_would_confirm_commits_must_be_powered_off_first(settings: Any) -> None:
    hung = replace(RELAY, hung_source=OLD.address, former_source_semi_sync_settings=settings)
    assert "power its machine off" in next_promotion_step(scene(relay=hung)).wait_reason
    for goes_on in (
        scene(relay=hung, accepts_data_loss=True),
        scene(relay=replace(hung, status="connecting")),
        scene(relay=replace(hung, former_source_semi_sync_settings=ON.settings)),
    ):
        assert next_promotion_step(goes_on).kind is not PromotionStepKind.WAIT


def test_another_address_of_the_working_source_is_not_promoted() -> None:
    through_proxy = scene(new=replace(OLD, address="proxy:3306"), old=OldSourceState(reach=OldSourceReachability.GONE))
    with pytest.raises(PromotionError, match="proxy:3306 leads to the present source old:3306"):
        next_promotion_step(through_proxy)
    moved = replace(through_proxy, relay=replace(RELAY, status="connecting"), done=SWITCHED)
    assert next_promotion_step(moved).kind is PromotionStepKind.CHANGE
