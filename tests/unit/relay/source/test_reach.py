"""What the members' logins at the source show, for all answers that they can give."""

import itertools

import pytest

from kingbus.mysql.servers.wire.driver import LoginProgress
from kingbus.relay.source.reach.monitor import combine_source_probe_results, describe_isolation
from kingbus.relay.source.reach.probe import classify_login_timeout

ALIVE = ("writable", "read-only", "busy", "refuses")


def all_answers(voters):
    """n0 leads. The others are alike, so their order does not matter; None is no answer yet."""
    kinds = (*ALIVE, "none", "silent", "frozen", "unknown", None)
    for own in kinds:
        for others in itertools.combinations_with_replacement(kinds, voters - 1):
            yield {f"n{at}": each for at, each in enumerate((own, *others)) if each}


@pytest.mark.parametrize("voters", [1, 2, 3, 4, 5])
def test_source_is_declared_unreachable_only_if_the_leader_and_a_majority_agree(voters):
    for answers in all_answers(voters):
        found = combine_source_probe_results(answers, leader="n0", voters=voters)
        alive = {name for name, answer in answers.items() if answer in ALIVE}
        silent = {name for name, answer in answers.items() if answer == "silent"}
        gone = {name for name, answer in answers.items() if answer in {"none", "frozen"}}
        failed = gone | silent
        # Without a session that has fallen silent, the source may only be waiting for the relay.
        is_frozen = "frozen" in answers.values() and not alive and len(answers) == voters
        is_lost = "n0" in failed and len(failed if is_frozen else gone) > voters / 2
        assert (found.state == "lost") == is_lost, answers
        assert found.state != "reached" or alive or silent, answers
        if len(silent) == voters or len(alive) > voters / 2:
            assert found.state == "reached", answers
        assert set(found.members_reaching_source) <= alive and not (found.members_reaching_source and "n0" in alive), (
            answers
        )
        if "n0" in failed and len(alive) > voters / 2:
            assert found.state == "reached" and found.members_reaching_source, answers
        if found.state == "reached":
            assert found.is_read_only == ("read-only" in answers.values()), answers
        # A round ends at the first verdict, so a later answer must not have changed it.
        for late in answers:
            early = {name: answer for name, answer in answers.items() if name != late}
            state = combine_source_probe_results(early, leader="n0", voters=voters).state
            assert state in {"unknown", found.state}, (answers, late)


@pytest.mark.parametrize(
    ("answers", "state"),
    [
        (("unresolved", "unresolved", "unresolved"), "unknown"),
        (("none", "unresolved", "unresolved"), "unknown"),
        (("unresolved", "none", "writable"), "reached"),
        (("unresolved", "none", "none"), "lost"),
    ],
)
def test_a_node_without_the_address_of_the_source_has_no_vote(answers, state):
    by_name = dict(zip("abc", answers, strict=True))
    assert combine_source_probe_results(by_name, leader="a", voters=3).state == state


@pytest.mark.parametrize(("is_greeted", "otherwise"), [(True, "busy"), (False, "silent")])
def test_source_counts_as_hung_only_if_both_login_and_an_open_connection_fail(is_greeted, otherwise):
    progress = LoginProgress()
    progress.is_connected, progress.has_received_server_greeting = True, is_greeted
    found = [
        classify_login_timeout(progress, may_wait=True, has_failed_spare=failed, has_silent_dump=False)
        for failed in (True, False)
    ]
    assert found == ["frozen", otherwise]


@pytest.mark.parametrize(
    ("answers", "state", "is_unverified"),
    [
        (("lacking", "locked-out"), "lost", False),
        (("lacking", "writable", "writable"), "reached", True),
        (("unfit-stranger", "busy", "busy"), "reached", True),
        (("unfit-stranger", "writable", "writable"), "reached", False),  # the leader's DNS is wrong
        (("restarted", "writable"), "reached", True),  # a member of 0.3.0 checks nothing
        (("none", "restarted", "restarted"), "reached", True),
        (("none", "restarted", "writable"), "reached", False),  # one member's log lags
    ],
)
def test_minority_of_voters_cannot_declare_a_verified_source_unreachable(answers, state, is_unverified):
    found = combine_source_probe_results(dict(zip("abc", answers, strict=False)), leader="a", voters=3)
    assert (found.state, found.is_restart_unverified) == (state, is_unverified)


@pytest.mark.parametrize(
    ("seconds", "words"),
    [
        ((9, 9), "only a can"),
        ((9,), "only a can"),
        ((9, 9, 9, 0), "b, c, d cannot"),
        ((9, 0), ""),
        ((2, 2), ""),
        ((), ""),
    ],
)
def test_a_source_is_isolated_if_most_voters_cannot_reach_it_for_long(seconds, words):
    found = describe_isolation("db:1", dict(zip("abcde", (0, *seconds), strict=False)), leader="a")
    assert found.startswith(words) and bool(found) == bool(words)
