"""Implements `kingbus cluster scrub`, which compares the Raft logs and the state of all nodes."""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from kingbus.admin.api.client import AdminClient
from kingbus.base.api_types import HashData, LogExtentData, NodeStatusData, StateHashData
from kingbus.base.errors import REPLACE_MEMBER_ADVICE, KingbusError
from kingbus.base.problems import ProblemCode
from kingbus.base.progress import ProgressBarUpdate
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, AdminUrlOption, JsonOutputOption, TokenFileOption
from kingbus.cli.common.output import print_stdout, show_json
from kingbus.cli.common.progress_bar import show_progress_bar

_HTTP_GONE = 410
_GREETING_SECONDS_MAX = 5.0
STATE_COMPARISON_ATTEMPTS = 20
COMPARISON_ENTRIES_AHEAD_MAX = 4096
"""`kingbus cluster scrub` compares the nodes' states at a Raft index that no node has passed yet.
That index is at most this many entries in the future, which a busy cluster reaches in a second or two.
"""


class NodesDifferError(KingbusError):
    """`kingbus cluster scrub` has found that the nodes' Raft logs, or the states built from those logs, differ."""

    hint = (
        "If `kingbus status` says that the logs differ, follow its advice. Otherwise scrub again, because a running "
        f"node repairs damage by itself. If one still differs, {REPLACE_MEMBER_ADVICE}."
    )


class ComparisonIncompleteError(KingbusError):
    """`kingbus cluster scrub` could not compare all nodes, for example because a node did not answer."""


class RaftIndexUnavailableError(ComparisonIncompleteError):
    """A node has purged the requested Raft log entries, or has already applied entries beyond the requested index."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberAdminClient:
    """A cluster member's name and the client for its admin API. Only one thread may use the client at a time."""

    name: str
    admin_client: AdminClient
    is_indirect: bool = False
    """Whether the client leads to some node of the cluster, which passes the questions on to the member."""

    def fetch_extent(self) -> NodeStatusData | LogExtentData:
        api = self.admin_client
        return api.get_members_storage(name=self.name) if self.is_indirect else api.get_status()

    def fetch_log_hash(self, begin: int, end: int) -> HashData:
        if self.is_indirect:
            return self.admin_client.get_members_storage_hash(name=self.name, from_index=begin, through_index=end)
        return self.admin_client.get_storage_hash(from_index=begin, through_index=end)

    def fetch_state_hash(self, index: int) -> StateHashData:
        if self.is_indirect:
            return self.admin_client.get_members_storage_state(name=self.name, index=index)
        return self.admin_client.get_storage_state(index=index)


def scrub(
    admin: AdminUrlOption = DEFAULT_ADMIN_URL, token_file: TokenFileOption = None, as_json: JsonOutputOption = False
) -> None:
    """Check that all nodes have the same Raft log and the same binlog metadata, and show any differences."""
    with ExitStack() as stack:
        nodes = _connect_to_all_nodes(stack, admin, token_file)
        pool = stack.enter_context(ThreadPoolExecutor(len(nodes)))
        found = _compare_logs_and_states(nodes, pool)
    if as_json:
        show_json(found)
    else:
        for file in found["files"]:
            print_stdout(f"{file['name']}: {file['result']}")
        print_stdout(f"relay state: {found['state']}")
    if found["differ"]:
        raise NodesDifferError("; ".join(found["differ"]))


def _connect_to_all_nodes(stack: ExitStack, admin: str, token_file: Path | None) -> list[MemberAdminClient]:
    """Connect to each member at its own admin URL, or else through the node at `admin`.

    A URL may lead nowhere or to another node from here, as in pods that all listen at 127.0.0.1.
    """
    entry = stack.enter_context(create_admin_client(admin, token_file))
    members = entry.get_cluster()
    nodes = []
    for member in members:
        url = next(iter(member["adminURLs"]), "")
        is_own = bool(url) and sum(url in each["adminURLs"] for each in members) == 1
        api = stack.enter_context(create_admin_client(url, token_file, via=admin)) if is_own else None
        if api is not None and _leads_to_member(api, member["Id"]):
            nodes.append(MemberAdminClient(name=member["name"], admin_client=api))
        else:
            api = stack.enter_context(create_admin_client(admin, token_file))
            nodes.append(MemberAdminClient(name=member["name"], admin_client=api, is_indirect=True))
    return nodes


def _leads_to_member(api: AdminClient, member_id: str) -> bool:
    try:
        return api.get_status(seconds=_GREETING_SECONDS_MAX)["id"] == member_id
    except KingbusError:
        return False


class _ParallelNodeRequester:
    """Sends each request to all nodes in parallel, and raises ComparisonIncompleteError if any node does not answer."""

    def __init__(self, nodes: Sequence[MemberAdminClient], pool: ThreadPoolExecutor) -> None:
        self._nodes = nodes
        self._pool = pool

    def ask[Reply](self, request: Callable[[MemberAdminClient], Reply]) -> dict[str, Reply]:
        futures = {node.name: self._pool.submit(request, node) for node in self._nodes}
        answers = {}
        for name, future in futures.items():
            try:
                answers[name] = future.result()
            except KingbusError as error:
                gone = getattr(error, "status", 0) == _HTTP_GONE
                kind = RaftIndexUnavailableError if gone else ComparisonIncompleteError
                raise kind(f"{name}: {error}", hint=error.hint) from error
        return answers


def _compare_logs_and_states(nodes: Sequence[MemberAdminClient], pool: ThreadPoolExecutor) -> dict[str, Any]:
    all_nodes = _ParallelNodeRequester(nodes, pool)
    state, differ = _compare_state_hashes(all_nodes)
    views = all_nodes.ask(MemberAdminClient.fetch_extent)
    first = max(view["first_index"] for view in views.values())
    through = min(view["applied_index"] for view in views.values())
    files = []
    with show_progress_bar(total=through - first + 1, counts_bytes=False) as update:
        for name, begin, end in _split_index_range_by_file(nodes[0], first, through):
            compared, wrong = _compare_log_range(all_nodes, begin, end, update)
            is_left = compared <= end
            equal = "equal" if is_left else "purged meanwhile"
            files.append(
                {
                    "name": name,
                    "from_index": compared if is_left else begin,
                    "through_index": end,
                    "result": "; ".join(wrong) or equal,
                }
            )
            differ += [f"{name}: {each}" for each in wrong]
    return {"files": files, "state": state, "differ": differ}


def _split_index_range_by_file(node: MemberAdminClient, first: int, through: int) -> Iterator[tuple[str, int, int]]:
    """Split the Raft log indexes from `first` to `through` into one range per binlog file, and yield (file name, first
    index, last index), so that differences between nodes can be reported by file.
    """
    held = node.admin_client.get_binlog_files(gtids=False)
    files = [file for file in held if file["first_index"] <= through]
    begins = [("before the first file", first)]
    begins += [(file["name"], max(first, file["first_index"])) for file in files]
    for (name, begin), (_, stop) in zip(begins, [*begins[1:], ("", through + 1)], strict=True):
        if begin < stop:
            yield name, begin, stop - 1


def _compare_log_range(
    all_nodes: _ParallelNodeRequester, begin: int, end: int, update: ProgressBarUpdate
) -> tuple[int, list[str]]:
    """Compare the hashes of all nodes' Raft log entries from index `begin` to `end`, skipping entries that a node has
    purged in the meantime.

    Return the first index that was compared, and a message for each node that differs or is damaged.
    """
    wrong: dict[str, None] = {}
    at = begin
    while at <= end:
        try:
            answers = all_nodes.ask(partial(MemberAdminClient.fetch_log_hash, begin=at, end=end))
        except RaftIndexUnavailableError:
            first = max(view["first_index"] for view in all_nodes.ask(MemberAdminClient.fetch_extent).values())
            if first <= at:
                raise
            update(advance=min(first, end + 1) - at)
            begin = at = first
            continue
        for name, answer in answers.items():
            if answer["problem"]:
                wrong[f"{name} is damaged: {answer['problem']}"] = None
        sound = {name: answer for name, answer in answers.items() if not answer["problem"]}
        sums = {name: f"{a['sha256']} {a['next_index']}" for name, a in sound.items()}
        for name in _find_differing_nodes(sums):
            wrong[f"{name} differs between index {at} and {end}"] = None
        following = max((answer["next_index"] for answer in sound.values()), default=end + 1)
        update(advance=following - at)
        at = following
    return begin, list(wrong)


def _find_differing_nodes(values: dict[str, str]) -> list[str]:
    """Return the names of the nodes whose value differs from the most common value; all names if there is a tie."""
    counts = Counter(values.values())
    if len(counts) <= 1:
        return []
    (value, most), *others = counts.most_common()
    if others[0][1] == most:
        return list(values)
    return [name for name, each in values.items() if each != value]


def _compare_state_hashes(all_nodes: _ParallelNodeRequester) -> tuple[str, list[str]]:
    """Compare the hashes of all nodes' replicated state (such as binlog files and GTID sets) at the same Raft index.
    Return a summary and a list of the differences.

    While the cluster is receiving writes, a future index is chosen, so that no node has already passed it.
    """
    lead = 0
    for _ in range(STATE_COMPARISON_ATTEMPTS):
        views = all_nodes.ask(MemberAdminClient.fetch_extent)
        for problem in (each for view in views.values() for each in view.get("problems", ())):
            if problem["code"] == ProblemCode.LOGS_DIFFER:
                # Members that refuse each other never reach the same index.
                return problem["text"], [problem["text"]]
        index = max(view["applied_index"] for view in views.values()) + lead
        try:
            found = all_nodes.ask(partial(MemberAdminClient.fetch_state_hash, index=index))
        except ComparisonIncompleteError as error:
            # If a node had already applied entries beyond the chosen Raft index, choose an index further ahead next
            # time. If the nodes never reached the index, the write load has ended, so compare at the current index.
            lead = (
                min(2 * lead + 1, COMPARISON_ENTRIES_AHEAD_MAX) if isinstance(error, RaftIndexUnavailableError) else 0
            )
            continue
        # Versions may compute the hash differently. The entries of their logs are still compared.
        by_version: dict[str | None, dict[str, str]] = {}
        for name, answer in found.items():
            by_version.setdefault(views[name].get("version"), {})[name] = answer["state_hash"]
        odd = [name for hashes in by_version.values() for name in _find_differing_nodes(hashes)]
        wrong = [f"relay state at index {index}: {name} differs" for name in odd]
        is_equal = len({answer["state_hash"] for answer in found.values()}) == 1
        summary = f"equal at index {index}" if is_equal else "not comparable between the members' versions"
        return ("; ".join(wrong) or summary), wrong
    raise ComparisonIncompleteError(
        "the nodes' states could not be compared at the same Raft index: try again under less write load"
    )
