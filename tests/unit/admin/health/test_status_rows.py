"""`kingbus status` from all members: who answers, all replicas, and what is urgent."""

import re

import pytest
import trio

from kingbus.admin.api.client import AdminApiError
from kingbus.admin.health.status_rows import format_log_retention_lines
from kingbus.admin.health.summary import format_duration_rounded_down
from kingbus.base.pb.command_pb2 import ServerConfig, SourceConfig
from kingbus.base.problems import problem_kinds
from kingbus.cli.common.output import print_stdout
from kingbus.cli.main import run_cli_command
from kingbus.cli.status import _print_status_or_error, watched
from kingbus.cluster.node.status import PeerStatus
from kingbus.transport.peer import PeerFacts
from tests.support.admin.fakes import FakeArchive, FakeReceiverStatus
from tests.support.admin.running_api import RunningApi
from tests.support.health.replicas import attached, seen

Captured = pytest.CaptureFixture[str]
TWO_VOTERS = ["! cluster: it has only two voters", f"  to do: {problem_kinds()['no-redundancy'].action}"]


def sections(capsys: Captured) -> dict[str, list[str]]:
    """The lines of each section by its heading; those of the first one under ""."""
    found: dict[str, list[str]] = {}
    for part in ("\n" + capsys.readouterr().out).split("\n\n"):
        heading, _, rest = part.partition("\n")
        found[heading] = rest.splitlines()
    return found


def test_status_lists_the_replicas_of_all_members_with_the_most_urgent_first(api: RunningApi, capsys: Captured) -> None:
    """With their node, by urgency; one that is away is no attached one, whatever names it has."""
    n1, n2 = api.pair.n1, api.pair.n2
    n1.listener.attached = [attached("a"), attached("", seen_as="of-mariadb")]
    n2.listener.attached = [attached("b", lag_bytes=5)]
    n2.purger.lost = [
        seen("a", None),
        seen("b", 1800.0),
        seen("of-mariadb", None),
        seen("c", 600.0),
        seen("d", 0.0, is_cut_off=True),
    ]
    assert run_cli_command(["status"]) == 0
    shown = sections(capsys)
    _, *lines, note = shown["REPLICAS"]
    rows = [re.split("  +", line) for line in lines]
    assert [(row[0], row[2], row[4]) for row in rows] == [
        ("host-of-d", "-", "cut off"),
        ("host-of-b", "n2", "lagging"),
        ("host-of-c", "-", "away"),
        ("host-of-of-mariadb", "n1", "attached"),
        ("host-of-a", "n1", "attached"),
    ]
    assert (rows[-1][5], note[:26]) == ("all", "Sent does not mean applied")
    assert "replica host-of-d: it is cut off: the file that it was reading is purged" in shown[""][0]
    assert {
        "! replica host-of-b is lagging, and will be cut off in 30 min by a binlog purge",
        "! replica host-of-c is away, and will be cut off in 10 min by a binlog purge",
    } <= set(shown[""])


def test_an_unreachable_member_is_shown_with_the_reason(api: RunningApi, capsys: Captured) -> None:
    """It is named with the reason, and what is known of it is shown; the rest is there."""
    pair = api.pair
    pair.shared.state.servers[pair.n1.node.id] = ServerConfig(started=True, address="10.0.0.1:3390")
    del pair.transport.status[pair.n1.node.id]
    assert run_cli_command(["status"]) == 0
    shown = sections(capsys)
    assert "! n1: does not answer: connection refused" in shown[""]
    n1, n2 = (line.split() for line in shown["MEMBERS"][1:])
    assert n1[:4] == ["n1", "leader", "no", "answer"]
    assert "10.0.0.1:3390" in n1
    assert n2[:3] == ["n2", "voter", "up"]


def test_status_shows_the_exit_reason_of_a_stopped_member(api: RunningApi, capsys: Captured) -> None:
    """That is the reason until it has been back, even if it dies without a word then."""
    n1, n2 = api.pair.n1, api.pair.n2
    del api.pair.transport.status[n1.node.id]
    reason, loop = b"the log here ends at index 3\x1b", {"trio_token": api._token}
    end = n2.operations.cluster_status.handle_exit_report
    trio.from_thread.run(end, n1.node.id, reason, **loop)
    assert run_cli_command(["status"]) == 0
    told = r"! n1: does not answer: it has ended: the log here ends at index 3\x1b"
    assert told in sections(capsys)[""]
    since = PeerFacts(last_contact=trio.from_thread.run_sync(trio.current_time, **loop) + 10)
    n2.node.peers[n1.node.id] = PeerStatus(progress=None, facts=since)
    assert run_cli_command(["status"]) == 0
    assert "! n1: does not answer: connection refused" in sections(capsys)[""]


def test_status_names_starvation_if_a_member_that_told_of_it_does_not_answer(api: RunningApi, capsys: Captured) -> None:
    n1, n2 = api.pair.n1, api.pair.n2
    del api.pair.transport.status[n1.node.id]
    n2.node.peers[n1.node.id] = PeerStatus(progress=None, facts=PeerFacts())
    trio.from_thread.run(n2.operations.cluster_status.handle_starvation_note, n1.node.id, b"", trio_token=api._token)
    assert run_cli_command(["status"]) == 0
    assert any(line.startswith("! n1: it is starved of CPU time") for line in sections(capsys)[""])


def test_status_shows_clock_and_archive_warnings_with_the_members_name(api: RunningApi, capsys: Captured) -> None:
    """A clock that is wrong, and an archive that is not written, with the member's name."""
    n1, n2 = api.pair.n1, api.pair.n2
    ahead = PeerFacts(clock_difference_seconds=90.0, last_contact=0.0, connected=True)
    n2.node.peers[n1.node.id] = PeerStatus(progress=None, facts=ahead)
    n1.channel.archive = FakeArchive(error="no such bucket")
    assert run_cli_command(["status"]) == 0
    assert sections(capsys)[""][1:] == [
        "! n1: the archive is not written, 2 files behind: no such bucket",
        "  to do: make the archive writable",
        "! n1: its clock is 90 s ahead of that of the node asked",
        "  to do: synchronize the clocks",
        *TWO_VOTERS,
    ]


def test_status_shows_the_source_with_semi_sync_and_tls_in_one_line(api: RunningApi, capsys: Captured) -> None:
    """With semi-sync and TLS; how to set one where there is none."""
    assert run_cli_command(["status"]) == 0
    assert sections(capsys)["SOURCE"] == ["none: kingbus source set"]
    config = SourceConfig(addresses=["h:1"], user="u", semi_sync=True)
    config.tls.mode = "required"
    api.pair.shared.state.source_config = config
    assert run_cli_command(["status"]) == 0
    found = sections(capsys)
    assert found["SOURCE"][1].split()[:3] == ["h:1", "-", "stopped"]
    assert "not active  -" in found["SOURCE"][1]
    assert found[""][0] == "DEGRADED source stopped; commits at the source wait for the relay"
    for is_encrypted, shown in ((True, "  encrypted"), (False, "  not encrypted")):
        api.pair.n1.receiver.now = FakeReceiverStatus(status="running", is_encrypted=is_encrypted)
        assert run_cli_command(["status"]) == 0
        assert shown in sections(capsys)["SOURCE"][1]


def test_status_watch_exits_on_ctrl_c(capsys: Captured) -> None:
    """After as many pages as were waited for; no control codes where nobody looks."""
    waited: list[float] = []

    def pause(seconds: float) -> None:
        waited.append(seconds)
        if len(waited) == 3:
            raise KeyboardInterrupt

    watched(lambda: print_stdout("a page"), pause)
    assert capsys.readouterr().out == "a page\n" * 3


def test_authentication_failure_is_raised_instead_of_reporting_the_cluster_down() -> None:
    """Watching longer would not change it."""
    with RunningApi(token="secret") as api, pytest.raises(AdminApiError, match="bearer token"):
        _print_status_or_error(api.url, None, verbose=False)


@pytest.mark.parametrize(
    ("seconds", "text"), [(None, None), (0.4, "0 s"), (119, "119 s"), (120, "2 min"), (7200, "2 h"), (1e6, "11 d")]
)
def test_duration_is_formatted_in_the_largest_unit_with_a_value_of_at_least_two(
    seconds: float | None, text: str | None
) -> None:
    """In the largest unit of which there are two."""
    assert format_duration_rounded_down(seconds) == text


def test_status_shows_how_far_back_each_channels_log_reaches() -> None:
    """A file that is held in part proves only a limit. An empty log and an old node say nothing."""
    first = {"first_file": "binlog.000003", "first_time": "1970-01-01T01:00:00Z"}
    channels = [
        {"name": "", **first, "first_is_complete": True},
        {"name": "east", **first, "first_is_complete": False},
        {"name": "empty", "first_time": None},
        {"name": "old"},
    ]
    whole, part = format_log_retention_lines({"channels": channels}, 4 * 3600)
    assert whole.startswith("The log reaches back 3 h, to the start of binlog.000003 at 1970")
    assert part.startswith("The log of channel east reaches back less than 3 h")


@pytest.mark.parametrize(
    ("files", "behind", "waiting"),
    [(3, "1 file behind", "1 file"), (0, "and it is unknown how far it is behind", "unknown")],
)
def test_a_node_that_has_never_read_the_archive_gives_no_counts(
    api: RunningApi, capsys: Captured, files: int, behind: str, waiting: str
) -> None:
    archive = api.pair.n2.channel.archive = FakeArchive(error="no answer", files=files, files_behind=1)
    archive.catalogue_read_error = "no answer"
    assert run_cli_command(["status"]) == 0
    assert f"! n2: the archive is not written, {behind}: no answer" in capsys.readouterr().out
    assert run_cli_command(["archive", "status"]) == 0
    text = capsys.readouterr().out
    assert re.search(f"Waiting to be archived +{waiting}\n", text)
    assert re.search(f"Files +{files or 'unknown'}\n", text)
