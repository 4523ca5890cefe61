"""A relay without GTIDs finds the right place in another binary log, or refuses with advice that works."""

import shlex
from collections import Counter
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.base.inputs.places import Place, looks_like_place
from kingbus.mysql.binlog.errors import exception_for_err_packet
from kingbus.relay.source.choice.place import matching
from kingbus.relay.source.choice.place.verdict import Outcome, PlaceRequest, ServerFacts, decide_place
from tests.support.printed_commands import assert_complete, commands_in
from tests.support.source.place_logs import BLUE, EPOCH, GREEN, Log, Written, alter, feed, heartbeat, search

ORDERS = [Written(1000 + 300 * number) for number in range(12)]
LATER = [Written(9000 + number, GREEN) for number in range(3)]
OLD = "5.7.20-log"


def green(*files, **more):
    return Log(GREEN, *files, created=EPOCH - 100, **more)


def request_advised(verdict, number=0):
    """Read a command of the advice as the arguments of another search."""
    assert verdict.outcome is not Outcome.FOUND
    assert_complete(verdict.advice)
    words = shlex.split(commands_in(verdict.advice)[number])
    if "accept-gap" in words:
        return {"at": Place.parse(words[-1]), "is_gap": True}
    places = {"at": "--at", "errant_from": "--accept-errant"}
    return {
        **{name: Place.parse(words[words.index(word) + 1]) for name, word in places.items() if word in words},
        "accepts_unproven": "--accept-unproven" in words,
        "accepts_loss": "--accept-loss" in words,
    }


def pull(relay, server, **request):
    verdict = search(relay, server, **request)
    assert verdict.outcome is Outcome.FOUND, verdict
    return server.list_pulled(verdict.ranges)


@st.composite
def changed_logs(draw):
    """Blue's transactions, the part that the relay has, and green's after some changes."""
    blue = [Written(10 * number + 10) for number in range(draw(st.integers(1, 25)))]
    first = draw(st.integers(0, len(blue) - 1))
    held = blue[first : draw(st.integers(first + 1, len(blue)))]
    theirs = blue[draw(st.integers(0, len(blue) - 1)) :]
    kinds = draw(st.lists(st.sampled_from(["miss", "double", "reorder", "compress", "own", "beat"]), max_size=4))
    for number, kind in enumerate(kinds):
        at, other = (draw(st.integers(0, max(0, len(theirs) - 1))) for _ in range(2))
        if kind in {"own", "beat"}:
            theirs.insert(at, (alter if kind == "own" else heartbeat)(10 * at + 1 + number))
        elif theirs and kind == "miss":
            del theirs[at]
        elif theirs and kind == "double":
            theirs.insert(other, theirs[at])
        elif theirs and kind == "reorder":
            theirs.insert(other, theirs.pop(at))
        elif theirs:
            theirs[at:] = [replace(each, is_compressed=True) for each in theirs[at:]]
    cut = draw(st.integers(0, len(theirs)))
    return held, green(theirs[:cut], [*theirs[cut:], *LATER]), set(kinds)


@settings(max_examples=200)
@given(changed_logs(), st.sampled_from([150, 700, 1 << 20]), st.data())
def test_the_result_is_the_right_place_or_a_refusal(logs, batch_bytes, data):
    held, server, kinds = logs
    relay = Log(BLUE, held)
    at = data.draw(st.none() | st.sampled_from([place for _, *places in server.spans for place in places]))
    verdict = search(relay, server, batch_bytes=batch_bytes, at=at)
    logged = [each for each, *_ in server.spans]
    counts, ours = Counter(each.identity for each in logged), [each.identity for each in held]
    if at is None and kinds <= {"compress", "beat"} and counts[ours[-1]]:
        assert verdict.outcome is Outcome.FOUND, "nothing is wrong with this log"
    if verdict.outcome is not Outcome.FOUND and "--accept-errant" in commands_in(verdict.advice)[0]:
        advised = request_advised(verdict)
        verdict = search(relay, server, batch_bytes=batch_bytes, **advised)
        assert verdict.outcome is Outcome.FOUND, "the advice works"
        if advised["accepts_unproven"]:
            assert "not proven" in verdict.notes[0]
            assert search(relay, server, **{**advised, "accepts_unproven": False}).outcome is Outcome.REFUSED
            return
    if verdict.outcome is not Outcome.FOUND:
        return
    lacked = [each for each in logged if each.matters and (each.origin == GREEN or each.tick > held[-1].tick)]
    assert [each for each in server.list_pulled(verdict.ranges) if each.matters] == lacked
    shared = [counts[each] for each in ours]
    assert set(shared[shared.index(1) :]) == {1}, "from its first on, green has each of the relay's once"


def test_bookkeeping_needs_no_decision_on_either_side():
    relay = Log(BLUE, [*ORDERS, heartbeat(8000, BLUE)])
    packed = replace(heartbeat(1), is_compressed=True)
    flush = Written(2, GREEN, statement="FLUSH PRIVILEGES")
    assert pull(relay, green([packed, *ORDERS[:6], flush, *ORDERS[6:], *LATER])) == LATER


def test_a_providers_new_table_is_relayed_with_its_rows_unless_it_precedes_replication():
    create, row = (
        Written(1700, GREEN, statement="CREATE TABLE mysql.rds_new (id INT)"),
        Written(2000, GREEN, table="mysql.rds_new"),
    )
    relay = Log(BLUE, ORDERS)
    server = green([*ORDERS[:3], create, heartbeat(1800), ORDERS[3]], [row, *ORDERS[4:], *LATER])
    assert pull(relay, server) == [create, row, *LATER]
    assert pull(relay, green([create, row, *ORDERS, *LATER])) == LATER
    server = green([*ORDERS[:3], create, alter(1800), row, *ORDERS[3:], *LATER])
    assert pull(relay, server, **request_advised(search(relay, server))) == [create, alter(1800), row, *LATER]


def test_an_earlier_change_is_named_and_relayed_or_left_out():
    first, second = alter(5), Written(1500, GREEN)
    relay, server = Log(BLUE, ORDERS), green([first], [*ORDERS[:3], second, *ORDERS[3:], *LATER])
    refused = search(relay, server)
    assert f"ALTER TABLE shop.orders at {server.start_of(first)}, rows of shop.orders at" in refused.text
    assert pull(relay, server, **request_advised(refused, 1)) == [first, second, *LATER]
    assert pull(relay, server, errant_from=server.start_of(second)) == [second, *LATER]
    assert pull(relay, server, **request_advised(refused, 2)) == LATER
    assert search(relay, server, errant_from=Place("log.000002", 5)).outcome is Outcome.REFUSED


@pytest.mark.parametrize("has_replicated", [False, True])
@pytest.mark.parametrize(
    "own",
    [
        [Written(2, GREEN)],
        [Written(2, GREEN, table="shop.notes"), alter(5)],
        [Written(1, GREEN, statement="CREATE TABLE shop.orders (id INT)"), Written(2, GREEN)],
    ],
)
def test_nothing_is_guessed_about_rows_from_before_all_that_a_server_has_replicated(own, has_replicated):
    relay, server = Log(BLUE, ORDERS), green([*own, *ORDERS * has_replicated, *LATER])
    named = {} if has_replicated else {"at": server.start_of(LATER[0]), "accepts_unproven": True}
    refused = search(relay, server, **named)
    assert request_advised(refused) == {"at": server.start_of(LATER[0]), "is_gap": True}
    assert [pull(relay, server, **request_advised(refused, each)) for each in range(3)] == [LATER, own + LATER, LATER]


def test_a_server_that_took_the_old_ones_id_has_still_replicated():
    row = Written(2000, GREEN)
    relay, server = Log(BLUE, ORDERS), green([*ORDERS[:4], row, *ORDERS[4:]])
    server.server_id = BLUE
    assert pull(relay, server, **request_advised(search(relay, server), 1)) == [row]


def test_a_column_whose_statement_is_purged_is_still_named():
    relay, server = Log(BLUE, ORDERS), green([*(replace(each, columns=2) for each in ORDERS), *LATER])
    refused = search(relay, server)
    assert "other columns in shop.orders" in refused.text and request_advised(refused)["is_gap"]
    assert pull(relay, server, **request_advised(refused, 1)) == LATER


def test_leaving_out_the_statement_does_not_hide_its_column():
    relay, server = Log(BLUE, ORDERS), green([alter(5), *(replace(each, columns=2) for each in ORDERS), *LATER])
    refused = search(relay, server)
    assert "Before you leave out the statement" in refused.advice
    for number, is_left_out in enumerate((False, True)):
        notes = search(relay, server, **request_advised(refused, number)).notes
        assert any("read it anew" in each for each in notes) == is_left_out


def test_an_index_does_not_explain_such_a_column():
    index = Written(5, GREEN, statement="CREATE INDEX i ON shop.orders (id)")
    server = green([index, *(replace(each, column_type=8) for each in ORDERS)])
    assert "No statement in its log explains the columns of shop.orders" in search(Log(BLUE, ORDERS), server).advice


def test_another_change_does_not_hide_such_a_column():
    server = green([Written(5, GREEN, table="shop.notes"), *(replace(each, columns=2) for each in ORDERS)])
    assert "other columns than the old source in shop.orders" in search(Log(BLUE, ORDERS), server).text


@pytest.mark.parametrize("batch_bytes", [150, 1 << 20])
@pytest.mark.parametrize(("version", "is_compressed"), [("8.0.33", False), ("8.0.33", True), (OLD, False), (OLD, True)])
def test_another_type_in_a_rarely_written_table_is_named(version, is_compressed, batch_bytes):
    rare = Written(900, table="shop.notes")
    theirs = [replace(each, has_time=version != OLD) for each in (rare, *ORDERS)]
    theirs[0] = replace(theirs[0], column_type=8, is_compressed=is_compressed)
    relay, server = Log(BLUE, [rare, *ORDERS], version=version), green([*theirs, *LATER])
    refused = search(relay, server, batch_bytes=batch_bytes, at=server.start_of(LATER[0]))
    assert "other columns in shop.notes (column 1 was INT and is BIGINT)" in refused.text
    assert pull(relay, server, **request_advised(refused)) == LATER


@pytest.mark.parametrize("batch_bytes", [150, 1 << 20])
def test_a_type_that_the_old_source_got_later_is_no_difference(batch_bytes):
    wide = [replace(each, column_type=8) for each in ORDERS]
    assert pull(Log(BLUE, [*ORDERS[:6], *wide[6:]]), green([*wide, *LATER]), batch_bytes=batch_bytes) == LATER


@pytest.mark.parametrize("version", [OLD, "8.0.33"])
@pytest.mark.parametrize("held", [[], [heartbeat(1500, BLUE)]], ids=["nothing", "a heartbeat"])
def test_a_relay_without_a_change_is_told_where_the_old_sources_later_ones_begin(version, held):
    missed = [Written(5000), Written(6000)]
    relay, server = Log(BLUE, held, version=version), green([Written(10), *missed, *LATER], version=version)
    refused = search(relay, server, at=server.start_of(LATER[0]), accepts_unproven=True)
    assert "contradict" in refused.text
    assert pull(relay, server, **request_advised(refused)) == [*missed, *LATER]


def test_changes_from_before_a_new_relays_start_contradict_no_place():
    server = green([Written(10), heartbeat(5000, BLUE), *LATER])
    assert pull(Log(BLUE, []), server, at=server.start_of(LATER[0]), accepts_unproven=True) == LATER


@pytest.mark.parametrize("missed", [[], [Written(5000)]])
def test_changes_of_the_second_in_which_a_new_relay_begins_are_offered_both_ways(missed):
    relay, server = Log(BLUE, []), green([Written(1500), *missed, *LATER])
    refused = search(relay, server, at=server.start_of(LATER[0]))
    offers = {tuple(pull(relay, server, **request_advised(refused, number))) for number in (0, 1)}
    assert offers == {(*missed, *LATER), (Written(1500), *missed, *LATER)}


@pytest.mark.parametrize("at", [None, Place("log.000001", 9999)])
@pytest.mark.parametrize(
    ("code", "message", "advice"),
    [
        (1236, "Cannot replicate anonymous transaction when @@GLOBAL.GTID_MODE = ON, at file", "= ON_PERMISSIVE"),
        (1236, "Cannot replicate GTID-transaction when @@GLOBAL.GTID_MODE = OFF, at file", "= OFF_PERMISSIVE"),
        (1227, "Access denied; you need the REPLICATION SLAVE privilege", "Remove the cause"),
        (1236, "binlog truncated in the middle of event", "destroys all transactions up to there"),
    ],
)
def test_only_damage_is_a_reason_to_purge(code, message, advice, at):
    error = exception_for_err_packet(code, "HY000", message)
    refused = search(Log(BLUE, ORDERS), green(ORDERS[:3]), obstacle=error, at=at)
    assert advice in refused.advice
    assert ("PURGE" in refused.advice) == ("truncated" in message)
    assert "accept-gap" not in refused.advice


@pytest.mark.parametrize(("version", "command"), [(OLD, "failover --to db:3306 --at PLACE"), ("8.0.33", "start")])
def test_after_an_obstacle_a_relay_without_commit_times_is_told_to_name_the_place(version, command):
    error = exception_for_err_packet(
        1236, "HY000", "Cannot replicate anonymous transaction when @@GLOBAL.GTID_MODE = ON"
    )
    refused = search(Log(BLUE, ORDERS, version=version), green([]), obstacle=error)
    assert commands_in(refused.advice) == [f"kingbus source {command}"]


@pytest.mark.parametrize("version", [OLD, "8.0.33"])
def test_the_start_of_a_file_is_checked_like_any_other_place(version):
    relay = Log(BLUE, ORDERS[:8], version=version)
    server = green(ORDERS[:4], ORDERS[4:8], [], ORDERS[8:], LATER, [], version=version)
    for number in range(1, 8):
        verdict = search(relay, server, at=Place(f"log.{number:06}", 4), accepts_unproven=True)
        assert (verdict.outcome is Outcome.FOUND) == (number in {3, 4}), (number, verdict)
        assert not verdict.ranges or server.list_pulled(verdict.ranges) == [*ORDERS[8:], *LATER]


def test_what_the_relay_has_received_since_an_earlier_question_is_no_change():
    matcher = matching.LogMatcher(Log(BLUE, ORDERS[:3]).as_window(), server_id=GREEN, provider=None)
    feed(matcher, green(ORDERS[5:8]), 150)
    matcher.move_window(Log(BLUE, ORDERS).as_window())
    server = green([*ORDERS[5:], *LATER])
    feed(matcher, server, 150)
    verdict = decide_place(matcher, ServerFacts(address="db:3306"), PlaceRequest())
    assert verdict.outcome is Outcome.FOUND, verdict
    assert server.list_pulled(verdict.ranges) == LATER


def window_after_upgrade(pulled, **more):
    """The window of a relay that has ORDERS from MySQL 5.7, and then `pulled` from green."""
    window = green(pulled).as_window(left_at={BLUE: EPOCH + 4, GREEN: EPOCH}, **more)
    return replace(window, parts=[*Log(BLUE, ORDERS, version=OLD).as_window().parts, *window.parts])


@pytest.mark.parametrize("batch_bytes", [150, 1 << 20])
def test_an_accepted_change_proves_no_place_before_transactions_without_commit_times(batch_bytes):
    server = Log(3, [alter(5), *(replace(each, has_time=False) for each in ORDERS), *LATER])
    window = window_after_upgrade([alter(5)])
    assert "--at PLACE" in search(window, server, batch_bytes=batch_bytes).advice
    assert pull(window, server, batch_bytes=batch_bytes, at=server.start_of(LATER[0])) == LATER
    assert pull(window_after_upgrade([alter(5), LATER[0]]), server, batch_bytes=batch_bytes) == LATER[1:]


def test_a_relay_that_has_only_the_header_before_its_place_goes_on_at_that_place():
    server = green([*(replace(each, has_time=False) for each in ORDERS), *LATER])
    assert pull(window_after_upgrade([], pending_place=server.start_of(LATER[0])), server) == LATER


def test_too_many_changes_cannot_be_relayed_in_part(monkeypatch):
    monkeypatch.setattr(matching, "CHANGES_MAX", 2)
    relay, server = Log(BLUE, ORDERS), green([alter(1), alter(2), alter(3), *ORDERS, *LATER])
    refused = search(relay, server, errant_from=server.start_of(alter(1)))
    assert request_advised(refused)["is_gap"]
    assert pull(relay, server, **request_advised(refused, 1)) == LATER


def test_a_former_source_has_not_changed_what_it_wrote_as_the_source():
    before, change = [Written(1, GREEN), Written(2, GREEN)], alter(1500)
    relay, left_at = Log(BLUE, ORDERS[6:]), {GREEN: EPOCH}
    assert pull(relay, green([*before, *ORDERS, *LATER]), left_at=left_at) == LATER
    assert "ALTER TABLE" in search(relay, green([*before, change, *ORDERS]), left_at=left_at).text


def test_a_server_that_lacks_the_last_transaction_may_catch_up_or_needs_a_gap():
    relay, server = Log(BLUE, ORDERS), green([*ORDERS[:-2], *LATER])
    assert search(relay, server, may_replicate=True).outcome is Outcome.BEHIND
    refused = search(relay, server, at=server.start_of(LATER[0]), accepts_unproven=True, accepts_loss=True)
    assert "lacks 2 transactions" in refused.text
    assert request_advised(refused) == {"at": server.start_of(LATER[0]), "is_gap": True}


def test_a_filtered_transaction_needs_the_operators_word():
    relay, server = Log(BLUE, ORDERS), green([*ORDERS[:3], *ORDERS[4:], *LATER])
    assert pull(relay, server, **request_advised(search(relay, server))) == LATER


def test_a_last_statement_that_changed_no_row_needs_the_operators_word_and_no_gap():
    relay = Log(BLUE, [*ORDERS, Written(8000, statement="DELETE FROM t WHERE 0")])
    server = green([*ORDERS, *LATER])
    assert search(relay, server, may_replicate=True).outcome is Outcome.BEHIND
    assert pull(relay, server, **request_advised(search(relay, server))) == LATER


def test_the_advice_to_leave_changes_out_still_works_after_more_transactions():
    server = green([alter(1), *ORDERS, *LATER])
    refused = search(Log(BLUE, ORDERS[:5]), server)
    assert pull(Log(BLUE, ORDERS), server, **request_advised(refused, 1)) == LATER


def test_a_hole_at_the_start_of_the_window_is_seen_if_older_transactions_precede_it():
    relay = Log(BLUE, ORDERS[4:])
    assert pull(relay, green([*ORDERS[5:], *LATER])) == LATER
    assert "lacks 1 transaction " in search(relay, green([*ORDERS[:4], *ORDERS[5:]])).text


def test_a_place_without_overlap_is_taken_only_as_unproven():
    relay, server = Log(BLUE, ORDERS), green([heartbeat(8000), *LATER])
    assert "--at PLACE" in search(relay, server).advice
    refused = search(relay, server, at=server.start_of(LATER[0]))
    assert pull(relay, server, **request_advised(refused)) == LATER
    late = search(relay, server, at=server.start_of(LATER[1]), accepts_unproven=True)
    assert pull(relay, server, **request_advised(late, 1)) == LATER, "its first order is named, and can be relayed"


def test_a_place_after_transactions_that_the_relay_missed_is_a_gap():
    relay, server = Log(BLUE, ORDERS[:4]), green([*ORDERS[8:], *LATER])
    refused = search(relay, server, at=server.start_of(LATER[0]), accepts_unproven=True)
    assert "contradict" in refused.text and request_advised(refused)["is_gap"]


@pytest.mark.parametrize("version", [OLD, "8.0.33"])
@pytest.mark.parametrize("rate", [1, 300], ids=["one second", "several seconds"])
def test_without_commit_times_only_the_right_place_agrees(version, rate):
    orders = [Written(1000 + rate * number) for number in range(12)]
    relay, server = Log(BLUE, orders[:9], version=OLD), green([*orders[2:], *LATER], version=version)
    assert "--at PLACE" in search(relay, server).advice
    for written, start, _ in server.spans:
        verdict = search(relay, server, at=start, accepts_unproven=written != orders[9])
        assert (verdict.outcome is Outcome.FOUND) == (written == orders[9]), (written, verdict)


def test_a_reordered_transaction_after_a_short_overlap_contradicts_the_place():
    server = green([ORDERS[-1], ORDERS[-2], *LATER], version=OLD)
    assert "contradict" in search(Log(BLUE, ORDERS, version=OLD), server, at=server.start_of(ORDERS[-2])).text


@pytest.mark.parametrize("version", [OLD, "8.0.33"])
def test_a_relay_that_was_behind_at_the_published_place_is_told_an_earlier_one(version):
    unread = [Written(5000 + number) for number in range(300)]
    relay, server = Log(BLUE, ORDERS, version=OLD), green(ORDERS, [*unread, *LATER], version=version)
    refused = search(relay, server, at=server.start_of(LATER[0]))
    assert pull(relay, server, **request_advised(refused)) == [*unread, *LATER]


def list_toggles(count, kinds):
    """Statements of one second, of which each `kinds`-th is the same."""
    return [Written(5000 + number, statement=f"UPDATE t SET n = {number % kinds}") for number in range(count)]


@pytest.mark.parametrize("kinds", [1, 2])
@pytest.mark.parametrize(("held", "count"), [(3, 5), (40, 50), (40, 81), (300, 302), (300, 700)])
def test_a_relay_that_is_behind_among_twins_is_told_the_place_by_their_number(held, count, kinds):
    toggles = list_toggles(count, kinds)
    relay, server = Log(BLUE, [*ORDERS, *toggles[:held]], version=OLD), green([*ORDERS, *toggles], LATER, version=OLD)
    refused = search(relay, server, batch_bytes=5000, at=server.end_of(toggles[-1]), accepts_unproven=True)
    assert request_advised(refused)["at"] == server.end_of(toggles[held - 1])
    assert not request_advised(refused)["accepts_unproven"]
    assert pull(relay, server, **request_advised(refused)) == [*toggles[held:], *LATER]


@pytest.mark.parametrize("kinds", [1, 2])
def test_twins_prove_no_place_if_a_log_begins_among_them(kinds):
    toggles = list_toggles(10, kinds)
    relay, server = Log(BLUE, toggles[:6], version=OLD), green([*toggles, *LATER], version=OLD)
    assert all(search(relay, server, at=end).outcome is Outcome.REFUSED for *_, end in server.spans)
    refused = search(relay, server, at=server.start_of(LATER[0]))
    for number, pulled in enumerate(([*toggles[6:], *LATER], LATER)):
        assert pull(relay, server, **request_advised(refused, number)) == pulled
        assert "not proven" in search(relay, server, **request_advised(refused, number)).notes[0]


def test_twins_are_counted_from_a_change_of_their_second_that_both_logs_have_once():
    first, toggles = Written(5999, statement="DELETE FROM t"), list_toggles(10, 1)
    relay, server = (
        Log(BLUE, [first, *toggles[3:6]], version=OLD),
        green([*toggles[:3], first, *toggles[3:]], version=OLD),
    )
    refused = search(relay, server, at=server.end_of(toggles[-1]))
    assert "contradict" in refused.text and pull(relay, server, **request_advised(refused)) == toggles[6:]


def test_an_unproven_place_is_advised_together_with_the_added_column():
    server = green([alter(5), *LATER], version=OLD)
    relay = Log(BLUE, ORDERS, version=OLD)
    refused = search(relay, server, at=server.start_of(LATER[0]))
    assert pull(relay, server, **request_advised(refused)) == [alter(5), *LATER]


def test_ddl_of_the_same_second_is_no_twin_of_a_row():
    held = [Written(5000, statement="CREATE TABLE shop.orders (id INT)"), Written(5001), Written(5002)]
    server = green([*held, *LATER], version=OLD)
    assert pull(Log(BLUE, held, version=OLD), server, at=server.start_of(LATER[0])) == LATER


def test_the_earlier_place_is_advised_together_with_the_added_column():
    rows = [Written(5000 + number) for number in range(6)]
    wide = [replace(each, columns=2) for each in rows]
    relay = Log(BLUE, [*ORDERS, *rows[:3]], version=OLD)
    server = green([*ORDERS, alter(4900), *wide, *LATER], version=OLD)
    refused = search(relay, server, at=server.start_of(LATER[0]))
    assert pull(relay, server, **request_advised(refused)) == [alter(4900), *wide[3:], *LATER]


def test_the_advised_place_follows_a_transaction_that_the_replica_committed_later():
    rows = [Written(5000 + number) for number in range(6)]
    relay = Log(BLUE, [*ORDERS, *rows[:3]], version=OLD)
    server = green([*ORDERS, rows[0], rows[2], rows[1], *rows[3:], *LATER], version=OLD)
    refused = search(relay, server, at=server.start_of(LATER[0]))
    assert pull(relay, server, **request_advised(refused)) == [*rows[3:], *LATER]


def test_among_equal_statements_only_their_number_shows_the_place():
    equal = [Written(5000 + number, statement="UPDATE t SET n = n + 1") for number in range(4)]
    relay, server = Log(BLUE, [*ORDERS, *equal[:3]], version=OLD), green([*ORDERS, *equal], version=OLD)
    outcomes = [search(relay, server, at=server.end_of(each)).outcome is Outcome.FOUND for each in equal]
    assert outcomes == [False, False, True, False]


@pytest.mark.parametrize("version", [OLD, "8.0.33"])
def test_after_a_lost_end_the_gap_repeats_nothing(version):
    relay, anew = Log(BLUE, ORDERS[:4], ORDERS[4:], version=version), [Written(9000), Written(9001)]
    server = Log(BLUE, ORDERS[:4], ORDERS[4:8], anew, version=version)
    refused = search(relay, server)
    assert pull(relay, server, **request_advised(refused)) == anew
    assert pull(relay, server, at=Place("log.000001", 4), is_gap=True) == anew
    assert search(relay, server, at=Place("log.000003", 4), accepts_unproven=True).outcome is Outcome.REFUSED


def test_a_restore_that_lost_only_an_empty_file_needs_no_gap():
    anew = [Written(9000)]
    server = Log(BLUE, ORDERS, anew)
    server.files[1] = Log(BLUE, anew, first_number=2, created=EPOCH + 50).files[0]
    assert pull(Log(BLUE, ORDERS, []), server) == anew


def test_after_a_purge_the_gap_leads_to_the_oldest_file():
    refused = search(Log(BLUE, ORDERS), Log(BLUE, [Written(9000)], [], first_number=3))
    assert request_advised(refused) == {"at": Place("log.000003", 4), "is_gap": True}


@pytest.mark.parametrize("at", [Place("log.000001", 200), Place("log.000009", 4)])
@pytest.mark.parametrize("is_gap", [False, True])
def test_a_place_must_lie_between_two_transactions(at, is_gap):
    relay, server = Log(BLUE, ORDERS), green([*ORDERS, *LATER])
    refused = search(relay, server, at=at, is_gap=is_gap)
    assert pull(relay, server, **request_advised(refused)) == LATER


@pytest.mark.parametrize("text", ["", "log.000001", "log:4", "log.000001:3", "a/log.000001:4", "log.000001:4:5"])
def test_other_texts_are_no_places(text):
    with pytest.raises(ValueError, match="FILE:POSITION"):
        Place.parse(text)


def test_a_range_of_mariadb_is_not_taken_for_a_place():
    texts = ["0-1-4..9", "0-1-4..9,1-2-7", "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5", "log.000001", "a..b.000001:4"]
    assert [each for each in texts if looks_like_place(each)] == texts[3:]


@pytest.mark.parametrize("narrow", [0, 2, 3])
def test_an_added_column_does_not_contradict_a_place_after_several_transactions_of_one_second(narrow):
    """Green's rows cannot be compared then, so all transactions of that second look alike."""
    written = [Written(tick) for tick in (1000, 2001, 2002, 2003)]
    wider = [replace(each, has_time=False, columns=1 + (at >= narrow)) for at, each in enumerate(written)]
    relay, server = Log(BLUE, written, version=OLD), green([*wider[:narrow], alter(5), *wider[narrow:], *LATER])
    place = server.start_of(LATER[0])

    refused = search(relay, server, at=place)

    assert "ALTER TABLE shop.orders" in refused.text
    assert pull(relay, server, **request_advised(refused)) == [alter(5), *LATER]
    assert "contradict" in search(relay, server, at=server.start_of(wider[-1])).text
