"""Which failures of a task end the node, and how the others are retried."""

from importlib.util import find_spec

import pytest
import trio

from kingbus.base.pb.command_pb2 import Command
from kingbus.cluster.storage.errors import FatalStorageError
from kingbus.daemon import side_tasks
from kingbus.daemon.side_tasks import TASK_FAILURE_CLEAR_SECONDS, BackgroundTaskSupervisor, run_reconcile_loop
from kingbus.relay.state.command import encode_command


async def test_failed_background_task_restarts_with_backoff_and_is_reported_until_it_works(autojump_clock):
    tasks, starts = BackgroundTaskSupervisor(), []

    async def task():
        starts.append(trio.current_time())
        async with trio.open_nursery():
            assert len(starts) > 3, "its own mistake"

    await tasks.run("journal", task)
    assert starts == [0, 1, 3, 7]
    (problem,) = tasks.problems()
    assert "'journal' failed: AssertionError: its own mistake" in problem.text
    await trio.sleep(TASK_FAILURE_CLEAR_SECONDS)
    assert not list(tasks.problems())


async def test_log_or_state_failure_in_a_background_task_stops_the_node():
    with pytest.raises(AssertionError, match="no kind"), BackgroundTaskSupervisor().catch_task_failure("journal"):
        encode_command(Command())
    with pytest.raises(ExceptionGroup), BackgroundTaskSupervisor().catch_task_failure("span noter"):
        raise ExceptionGroup("", [KeyError(), FatalStorageError("a sync failed")])


async def test_failing_reconcile_step_does_not_delay_the_other_steps(autojump_clock):
    tasks, calls = BackgroundTaskSupervisor(), []

    async def broken():
        calls.append("broken")
        raise KeyError

    async def sound():
        calls.append("sound")

    with trio.move_on_after(20):
        await run_reconcile_loop({"broken": broken, "sound": sound}, trio.Event, tasks)
    assert 1 < calls.count("broken") < calls.count("sound") / 2
    assert len(list(tasks.problems())) == 1


@pytest.mark.parametrize("name", sorted({*side_tasks._FATAL_MODULE_PREFIXES, *side_tasks._NON_FATAL_MODULES}))
def test_modules_that_decide_whether_an_assertion_ends_the_node_exist(name):
    """After a rename, a failed assertion there would only restart a task."""
    assert find_spec(name.removesuffix(".")) is not None
