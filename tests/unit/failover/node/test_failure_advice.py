"""The records of what guards have left undone, and the problems that they make."""

from dataclasses import replace

from kingbus.base.pb.command_pb2 import GuardFailure, SourceChoice
from kingbus.failover.node.guard_failures import HOOK_SECONDS_MAX, list_failure_problems
from kingbus.relay.state.guard_failures import Task, end_failure, expect_hook, note_guard_hook, record_failure
from kingbus.relay.state.instances import ROLE_FORMER_SOURCE, ROLE_SEEDING, DatabaseInstance, remove_database_instance


def list_codes(choice, *entries, now=0):
    return [each.code for each in list_failure_problems(choice, entries, now)]


def test_a_hook_is_awaited_only_if_a_guard_has_one_and_a_later_one_makes_up_for_it():
    choice = SourceChoice(address="db2:1")
    expect_hook(choice, 0)
    assert not choice.failures
    note_guard_hook(choice, "db1/7", has_hook=True, running=())
    expect_hook(choice, 0)
    assert list_codes(choice, now=HOOK_SECONDS_MAX - 1) == []
    assert list_codes(choice, now=HOOK_SECONDS_MAX) == ["hook-failed"]
    end_failure(choice, Task.HOOK, "db3:1")
    assert not choice.failures


def test_a_new_guard_replaces_only_the_ended_guards_of_its_machine():
    choice = SourceChoice(hook_guards=["db1/7", "db2/7", "db2/8"])
    note_guard_hook(choice, "db2/9", has_hook=False, running=["db2/8"])
    assert choice.hook_guards == ["db1/7", "db2/8"]


def test_a_refused_rejoin_gives_way_to_other_problems_and_ends_with_the_record():
    choice, old = SourceChoice(), DatabaseInstance(address="db1:1", role=ROLE_FORMER_SOURCE)
    record_failure(choice, GuardFailure(task=Task.REJOIN, address=old.address, role=old.role, reason="no"))
    assert list_codes(choice, old) == ["rejoin-refused"]
    for other in (replace(old, held="its own"), replace(old, is_wiped=True), replace(old, role=ROLE_SEEDING)):
        assert list_codes(choice, other) == []
    remove_database_instance(choice, old.address)
    assert not choice.failures
