"""How long an operator's request waits for a source that is slow to log in."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

from kingbus.admin.api.errors import SourceRefusedError
from kingbus.admin.channels import source_switch
from kingbus.admin.channels.models import Failover
from kingbus.admin.service import forwarding
from kingbus.mysql.servers.questions import SourceQueries
from kingbus.relay.source.choice import candidates
from kingbus.relay.source.choice.candidates import SourceCheckError
from kingbus.relay.source.choice.inputs import SourceDecisionContext
from kingbus.relay.source.choice.inquiry import SourceExaminer
from kingbus.relay.source.choice.logins import SourceLoginParameters
from tests.support.source.scripted_source import PASSWORD, Pull

ADDRESS = "db:3306"


@pytest.fixture
def pull(monkeypatch: pytest.MonkeyPatch) -> Pull:
    """A receiver whose source never greets."""

    async def connect(*_: object) -> None:
        await trio.sleep_forever()

    monkeypatch.setattr(SourceExaminer, "connect", connect)
    return Pull()


@pytest.mark.parametrize(("stored", "seconds"), [(0, 10), (3, 10), (13, 13), (120, 15)])
async def test_source_info_query_honours_the_configured_connect_timeout(
    pull: Pull, autojump_clock: object, stored: int, seconds: int
) -> None:
    began = trio.current_time()
    with pytest.raises(SourceCheckError, match=f"within {seconds} s") as caught:
        await pull.receiver.query_server_info(pull.config(ADDRESS, connect_timeout=stored), PASSWORD)
    assert trio.current_time() - began > seconds - 0.1
    assert ("connect-timeout" in caught.value.hint) == (seconds < 15)


@pytest.mark.parametrize(("stored", "seconds"), [(0, 8), (13, 13), (120, 15)])
async def test_the_timeout_for_comparing_candidates_is_configurable(
    pull: Pull, autojump_clock: object, stored: int, seconds: int
) -> None:
    began, config = trio.current_time(), pull.config(ADDRESS, connect_timeout=stored)
    (found,) = await pull.receiver.candidates.rank_failover_candidates(
        [SourceLoginParameters(config=config, address=ADDRESS)], SourceDecisionContext()
    )
    assert trio.current_time() - began > seconds - 0.1
    assert found.reason.endswith(f"within {seconds} s") and found.hint


def test_the_longest_candidate_check_fits_within_the_forwarding_timeout() -> None:
    assert (
        candidates.ADMIN_REQUEST_LOGIN_SECONDS_MAX + candidates.CANDIDATE_LAG_LOOKUP_SECONDS_MAX
        < forwarding.FORWARDED_CALL_SECONDS_MAX
    )


async def test_failover_connection_timeout_suggests_the_source_set_command(pull: Pull, autojump_clock: object) -> None:
    operations = source_switch.SourceFailover(relay=pull.node.relay, receiver=pull.receiver, propose=pytest.fail)
    with pytest.raises(SourceRefusedError, match="within 5 s") as caught:
        await operations.fail_over(pull.config("old:3306"), PASSWORD, Failover(to=ADDRESS))
    assert f"kingbus source set --addr {ADDRESS}" in caught.value.hint


def test_a_frozen_server_does_not_delay_queries_to_another_server() -> None:
    asked, woken = threading.Event(), threading.Event()

    class Server(SourceQueries):
        def rows(self, statement: str) -> tuple[tuple[str]]:
            if self._address == "frozen":
                asked.set()
                woken.wait()
            return (("9.7.4",),)

    with ThreadPoolExecutor() as threads:
        try:
            threads.submit(lambda: Server(None, "frozen").version)
            assert asked.wait(20)
            assert threads.submit(lambda: Server(None, "alive").version).result(20) == "9.7.4"
        finally:
            woken.set()
