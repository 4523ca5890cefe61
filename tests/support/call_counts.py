"""Counts the Python and C calls that one transaction takes on a leader and on a follower.

Three nodes with TLS between them, one semi-sync client, a reader at the leader and at one follower. The count does not
depend on the machine's speed or load:

* A transaction is sent when all nodes are asleep, and owns every call until they are asleep again.
* The third member is stopped until the other two are done. Otherwise the leader would get the two
  acknowledgements in one wake-up or in two, by chance; this way it is always two.
* A transaction during which a timer expired is left out, and with it all periodic work.
* So is one that took the general path, as after a late sync.
* On a busy machine, work that an earlier timer began can still run into a transaction. Such work
  only adds calls, so the cheapest transactions are the undisturbed ones. The count goes on until
  five of those agree, and the dearest of the five is reported.
"""

import bisect
import os
import pickle
import signal
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from time import monotonic

from tests.support import call_recorder, processes, workload
from tests.support.call_recorder import Call
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, KingbusNode
from tests.support.raw_reader import RawReader
from tests.support.scenes.member_tls import wait_required
from tests.support.scenes.semi_sync import new_names, wait_acknowledging
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

BUDGETS = {"leader": 440, "follower": 270}
_SETTINGS = {"segment-size": "16MB", "heartbeat-interval": "500ms", "election-timeout": "3s"}
"""Few timers, and no election because a node was stopped or slow."""
_ROUND = 30
"""Transactions in one recording."""
_ENOUGH = 15
_AGREEING = 5
_TOLERANCE = 1.05
"""Undisturbed transactions differ by less than this factor."""
_POLL_SECONDS = 0.001


@dataclass(frozen=True, slots=True, kw_only=True)
class Count:
    """The calls on one node."""

    calls: Sequence[Call]
    """The calls of an undisturbed transaction, in order."""
    totals: Sequence[int]
    """Of all that count, ascending."""
    is_on_fast_path: bool
    """False if none took the fast path; those on the general path count then."""
    sent: int

    def by_package(self) -> Counter[str]:
        """A C call belongs to its caller."""
        return Counter(_package(file) for _, file, _, _ in self.calls)

    def by_function(self) -> Counter[str]:
        """A C call is named after its caller."""
        return Counter(map(name_of, self.calls))


def name_of(call: Call) -> str:
    """`raft/log.py RaftLog.append`, and `> len` after it for a C call."""
    _, file, function, c_function = call
    return f"{_module(file)} {function}" + (f" > {c_function}" if c_function else "")


def _module(file: str) -> str:
    for root in ("/site-packages/", "/kingbus/"):
        if root in file:
            return file.rpartition(root)[2]
    return "python/" + file.removeprefix(f"{Path(os.__file__).parent}/")


def _package(file: str) -> str:
    return _module(file).partition("/")[0]


def _has_timer(calls: Sequence[Call]) -> bool:
    return any(call[2:] == ("Deadlines.expire", "heappop") for call in calls)


def _is_on_fast_path(calls: Sequence[Call]) -> bool:
    """Only the general path asks the Raft core for a Ready."""
    return not any(name.endswith(".ready") and "/raft/" in file for _, file, name, _ in calls)


def _is_settled(transactions: Sequence[Sequence[Call]]) -> bool:
    """Return whether enough transactions took the fast path, and the cheapest of them agree."""
    totals = sorted(map(len, filter(_is_on_fast_path, transactions)))
    return len(totals) >= _ENOUGH and totals[_AGREEING - 1] <= totals[0] * _TOLERANCE


def _undisturbed(transactions: Sequence[Sequence[Call]], sent: int) -> Count:
    assert transactions, f"a timer expired during each of {sent} transactions"
    fast_path = list(filter(_is_on_fast_path, transactions))
    ordered = sorted(fast_path or transactions, key=len)
    return Count(
        calls=ordered[:_AGREEING][-1], totals=list(map(len, ordered)), is_on_fast_path=bool(fast_path), sent=sent
    )


def _is_asleep(node: KingbusNode) -> bool:
    for task in Path(f"/proc/{node.pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # the thread has ended
            if (task / "stat").read_text().rpartition(")")[2].split()[0] not in "ST":
                return False
    return True


def _wait_asleep(cluster: KingbusCluster) -> None:
    # Twice, because one may wake another that was looked at already.
    nodes = cluster.nodes * 2
    wait_for(lambda: all(map(_is_asleep, nodes)), what="the nodes to sleep", every=_POLL_SECONDS)


@contextmanager
def _stopped(node: KingbusNode) -> Iterator[None]:
    os.kill(node.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(node.pid, signal.SIGCONT)


def _switch(nodes: Sequence[KingbusNode], directory: Path, suffix: str) -> list[bytes]:
    """Start or end the nodes' recordings; the files with which they answer."""
    files = [directory / f"{node.pid}.{suffix}" for node in nodes]
    for node in nodes:
        os.kill(node.pid, call_recorder.SIGNAL)
    wait_for(lambda: all(map(Path.exists, files)), what=f"the recorders' {suffix}", every=0.01)
    contents = [file.read_bytes() for file in files]
    for file in files:
        file.unlink()
    return contents


def _commit_round(
    source: MySQLServer, cluster: KingbusCluster, third: KingbusNode, readers: Sequence[RawReader]
) -> list[tuple[float, float]]:
    """Commit one transaction after another; when each began and ended."""
    spans = []
    for _ in range(_ROUND):
        before = max(len(reader.seen.transactions) for reader in readers)
        _wait_asleep(cluster)
        with _stopped(third):
            began = monotonic()
            source.execute("INSERT INTO shop.orders (item) VALUES (REPEAT('a', 64))")
            wait_for(
                lambda had=before: all(len(each.seen.transactions) > had for each in readers),
                what="the readers to have the transaction",
                every=_POLL_SECONDS,
                explain=cluster.logs,
            )
            _wait_asleep(cluster)
        _wait_asleep(cluster)
        spans.append((began, monotonic()))
    return spans


def _split(calls: list[Call], spans: Sequence[tuple[float, float]]) -> list[list[Call]]:
    calls.sort(key=lambda call: call[0])
    times = [call[0] for call in calls]
    return [calls[bisect.bisect(times, a) : bisect.bisect(times, b)] for a, b in spans]


def _reader(node: KingbusNode, held: str) -> RawReader:
    return RawReader(
        port=node.listen_port, user=LISTENER_USER, password=LISTENER_PASSWORD, gtid_set=held, heartbeat_seconds=30
    )


def count_calls(world: World, *, rounds_max: int) -> dict[str, Count]:
    """Start the servers and count, by the roles of `BUDGETS`.

    The count ends when the undisturbed transactions agree, or after `rounds_max` rounds.
    """
    processes.fork_kingbus()  # whose server installs the recorder
    cluster = KingbusCluster(
        world.directory / "cluster", settings=_SETTINGS, environment={call_recorder.VARIABLE: str(world.directory)}
    )
    world.started.append(cluster)
    for node in cluster:
        node.launch()
    spelling = new_names()
    source = world.server(spelling.installation, "source", server_id=1, extra=spelling.source_settings)
    workload.make_tables(source)
    for node in cluster:
        node.wait_ready()
    cluster.start_receiver(source, semi_sync=True, tls={"mode": "required"})
    cluster.start_listeners()
    wait_required(cluster)
    wait_acknowledging(cluster, spelling, source)
    spelling.switch_on(source)
    workload.small_transactions(source, 10)
    held = source.gtid_executed()
    cluster.wait_for_gtids(held, source)
    follower, third = cluster.followers()
    counted = [cluster.leader(), follower]
    found: dict[str, list[list[Call]]] = {role: [] for role in BUDGETS}
    sent = 0
    with ExitStack() as stack:
        readers = [stack.enter_context(closing(_reader(node, held))) for node in counted]
        for _ in range(rounds_max):
            _switch(counted, world.directory, "started")
            spans = _commit_round(source, cluster, third, readers)
            recordings = _switch(counted, world.directory, "calls")
            sent += len(spans)
            if (leader := cluster.leader()) is not counted[0]:
                # On a busy machine the recorder slows the leader so much that it hands over, which mixes the roles.
                leader.request("POST", "/leader/transfer", {"name": counted[0].name})
                continue
            for both in zip(*(_split(pickle.loads(r), spans) for r in recordings), strict=True):
                if not any(map(_has_timer, both)):
                    for role, calls in zip(BUDGETS, both, strict=True):
                        found[role].append(calls)
            if all(map(_is_settled, found.values())):
                break
        assert not [fault for reader in readers for fault in reader.seen.faults]
    assert spelling.of_source(source, "no_tx") == "0"
    return {role: _undisturbed(each, sent) for role, each in found.items()}


def report(role: str, count: Count, *, functions: int = 0) -> str:
    """The total, the packages, and so many of the functions that are called most."""
    path = "fast" if count.is_on_fast_path else "GENERAL"
    counted = f"{len(count.totals)} of {count.sent} transactions, {path} path"
    spread = f"{count.totals[0]} to {count.totals[-1]} in {counted}"
    lines = [
        f"{role}: {len(count.calls)} calls, budget {BUDGETS[role]} ({spread})",
        "  " + ", ".join(f"{name} {n}" for name, n in count.by_package().most_common()),
        *(f"  {n:4} {name}" for name, n in count.by_function().most_common(functions)),
    ]
    return "\n".join(lines)
