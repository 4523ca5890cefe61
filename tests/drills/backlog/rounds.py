"""Lets a relay catch up with a backlog, and judges its archive, its replica and its disks."""

import filecmp
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from tests.drills.backlog.plans import FILE_BYTES, MIB, RESERVE, ROW_BYTES, SEGMENT_BYTES, Plan
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster
from tests.support.installations import MARIADB
from tests.support.processes import THIS_TREE, Program
from tests.support.proxy import Proxy
from tests.support.reserve import CHURN_SETTINGS, TRANSACTION_BYTES, DiskWatch, churn, make_churn
from tests.support.s3_server import ACCESS_KEY, BUCKET, SECRET_KEY, S3Server
from tests.support.scenes.semi_sync import new_names, old_names
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

WAIT_SECONDS_MAX = 360


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """How a round ended."""

    faults: list[str]
    seconds: float
    """From the start of the receiver until the relay had everything."""
    disk_bytes: int
    """The most that any node took."""
    fast_seconds: float | None = None
    """How long the fast replica, if there is one, lacked rows while the archive was level with it."""


class Round:
    """A source, and a relay with an S3 archive behind a slow link."""

    def __init__(self, world: World, plan: Plan, program: Program = THIS_TREE) -> None:
        self._world, self._plan = world, plan
        self._spelling = old_names() if plan.server == MARIADB else new_names()
        extra = [f"max_binlog_size={FILE_BYTES}", *CHURN_SETTINGS]
        if plan.form == "semi-sync":
            extra += self._spelling.source_settings
        self._source = world.server(self._spelling.installation, "source", server_id=1, extra=extra)
        self._store = S3Server(world.directory)
        self._link = Proxy("127.0.0.1", int(self._store.endpoint.rpartition(":")[2]))
        self._link.upload_rate = plan.archive_rate
        self._cluster = KingbusCluster(
            world.directory / "cluster",
            count=1 if plan.leader_change == "none" else 3,
            settings={
                "reserve-data-size": f"{RESERVE // MIB}MB",
                "segment-size": f"{SEGMENT_BYTES // MIB}MB",
                "reserve-overflow": plan.overflow,
                "archive": {
                    "to": f"s3://{BUCKET}",
                    "endpoint": f"http://127.0.0.1:{self._link.port}",
                    "serve": plan.archive_serves,
                },
            },
            environment={"KINGBUS_ARCHIVE_ACCESS_KEY": ACCESS_KEY, "KINGBUS_ARCHIVE_SECRET_KEY": SECRET_KEY},
            program=program,
        )
        world.started.extend([self._store, self._link, self._cluster])

    def perform(self) -> Outcome:
        self._begin()
        plan, fast_seconds = self._plan, None
        self._serving = node = (self._cluster.followers() or self._cluster.nodes)[0]
        link = Proxy(node.host, node.listen_port, rate=plan.replica_rate)
        self._world.started.append(link)
        replica = self._attach_replica("replica", 2, link.host, link.port) if plan.form == "healthy" else None
        fast = self._attach_replica("fast", 3, node.host, node.listen_port) if plan.crawls else None
        self._cluster.leader().ask("PUT", "/binlog/syncer/stop")
        self._write(self._plan.transactions)
        gtids, files = self._source.gtid_executed(), self._source.binlog_files()
        faults: list[str] = []
        with DiskWatch(self._cluster) as disks, ThreadPoolExecutor(1) as pool:
            held = fast and pool.submit(self._measure_hold, fast, gtids, files)
            seconds = self._catch_up()
            if fast and held:
                fast_seconds, link.rate = held.result(), None
                faults += self._replica_faults(fast, "fast")
                if fast_seconds > plan.fast_seconds_max:
                    faults.append(f"the fast replica was held back more than {plan.fast_seconds_max:.0f} s")
            faults += self._archive_faults()
            if replica is not None:
                faults += self._replica_faults(replica, "slow", may_be_cut_off=plan.crawls and not plan.archive_serves)
            self._wait(
                lambda: all(each.total <= RESERVE for each in disks.look()), "all nodes to be within the reserve"
            )
        largest = disks.largest()
        faults += [
            f"{name} took {size / MIB:.1f} MB of {self._plan.disk_bytes_max / MIB:.1f} MB"
            for name, size in largest.items()
            if size > self._plan.disk_bytes_max
        ]
        return Outcome(faults=faults, seconds=seconds, disk_bytes=max(largest.values()), fast_seconds=fast_seconds)

    def _begin(self) -> None:
        self._store.start()
        self._cluster.start()
        make_churn(self._source)
        self._source.execute("CREATE TABLE churn.ledger (id SERIAL, size INT)")
        self._write([ROW_BYTES])
        self._start_receiver()
        self._cluster.start_listeners()
        self._wait(self._archived, "the first archived file")

    def _start_receiver(self) -> None:
        self._cluster.start_receiver(
            self._source, flavor=self._spelling.flavor, semi_sync=self._plan.form == "semi-sync"
        )

    def _attach_replica(self, name: str, server_id: int, host: str, port: int) -> MySQLServer:
        replica = self._world.server(self._spelling.installation, name, server_id=server_id, extra=CHURN_SETTINGS)
        replica.change_source(host=host, port=port, user=LISTENER_USER, password=LISTENER_PASSWORD)
        replica.start_replica()
        gtids = self._source.gtid_executed()
        self._wait(lambda: replica.has_executed(gtids), "the replica to attach")
        return replica

    def _write(self, sizes: Iterable[int]) -> None:
        """Commit transactions of these sizes, each with a row that stays, and close the file."""
        for size in sizes:
            self._source.execute("BEGIN")
            self._source.execute("INSERT INTO churn.ledger (size) VALUES (%s)", size)
            churn(self._source, size, row_bytes=ROW_BYTES - TRANSACTION_BYTES)
            self._source.execute("COMMIT")
        self._source.execute("FLUSH BINARY LOGS")

    def _catch_up(self) -> float:
        """Start the receiver, and return the seconds until the relay has all files."""
        plan, source = self._plan, self._source
        if plan.form != "healthy":
            self._link.hold()
        if plan.form == "semi-sync":
            self._spelling.switch_on(source)
        began = time.monotonic()
        self._start_receiver()
        if plan.form == "semi-sync":
            # The first commit waits behind the backlog, and the others fill the reserve twice.
            self._write([MIB] * (2 * RESERVE // MIB))
            unsafe = self._spelling.of_source(source, "no_tx")
            assert unsafe == "0", f"{unsafe} commits were not acknowledged"
        files = source.binlog_files()
        if plan.form == "stalled":
            self._wait(lambda: self._is_held() or self._has_file(files[-1]), "the relay to wait for the archive")
        if plan.form != "healthy":
            self._link.release()
        if plan.leader_change != "none":
            self._wait_for_file(files[int(plan.change_at * len(files))])
            self._change_leader()
        self._wait_for_file(files[-1])
        return time.monotonic() - began

    def _measure_hold(self, replica: MySQLServer, gtids: str, files: list[str]) -> float:
        """Return the seconds until the replica has `gtids`, less those in which the archive lacks a file that it has.

        The relay rightly waits for the archive, whose real speed depends on the machine's load.
        """
        held, deadline = 0.0, time.monotonic() + 2 * WAIT_SECONDS_MAX
        while held <= self._plan.fast_seconds_max and time.monotonic() < deadline:
            began = time.monotonic()
            if replica.has_executed(gtids):
                break
            time.sleep(0.5)
            reading = replica.replica_status()["Source_Log_File"]
            if self._archived() >= {name for name in files if name < reading}:
                held += time.monotonic() - began
        return held

    def _change_leader(self) -> None:
        leader = self._cluster.leader()
        # After an unplanned election the replica's node may lead. Killing it would detach the replica, and the relay
        # waits only for attached ones.
        if self._plan.leader_change == "kill" and leader is not self._serving:
            leader.kill9()
            self._cluster.leader()
            leader.start()
            return
        body = {"name": self._cluster.followers()[-1].name}
        self._wait(lambda: leader.request("POST", "/leader/transfer", body).status == 200, "a new leader")

    def _is_held(self) -> bool:
        problems = self._cluster.leader().receiver_status().get("problems") or ()
        return any(each["code"] == "pull-held" for each in problems)

    def _has_file(self, name: str) -> bool:
        lists = (node.get("/binlog/files") for node in self._cluster)
        return all(files and files[-1]["name"] >= name for files in lists)

    def _wait_for_file(self, name: str) -> None:
        self._wait(lambda: self._has_file(name), f"all nodes to have {name}")

    def _wait(self, condition: Callable[[], object], what: str) -> None:
        wait_for(
            condition,
            what=what,
            seconds=WAIT_SECONDS_MAX,
            every=0.2,
            explain=lambda: self._cluster.leader().receiver_status(),
        )

    def _archived(self) -> set[str]:
        return {each.stem.partition("-")[2] for each in self._store.bucket.glob("catalogue/*.json")}

    def _archive_faults(self) -> Iterator[str]:
        """Compare the bucket with the source's closed files, byte for byte."""
        self._wait(lambda: self._cluster.leader().get("/archive")["files_behind"] == 0, "the archiver to finish")
        closed, archived = set(self._source.binlog_files()[:-1]), self._archived()
        if missing := sorted(closed - archived):
            yield f"the archive lacks {len(missing)} of {len(closed)} files, first {missing[0]}"
        for name in sorted(closed & archived):
            copy = self._store.bucket / "files" / name
            if not filecmp.cmp(copy, self._source.binlog_path(name), shallow=False):
                yield f"the archived {name} differs from the source's"

    def _replica_faults(self, replica: MySQLServer, name: str, *, may_be_cut_off: bool = False) -> Iterator[str]:
        gtids = self._source.gtid_executed()

        def refusals() -> list[str]:
            return [error for error in replica.replica_errors() if "error 1236" in error]

        self._wait(lambda: refusals() or replica.has_executed(gtids), f"the {name} replica to catch up")
        if errors := refusals():
            if not may_be_cut_off:
                yield f"the {name} replica was cut off: {errors[0]:.200}"
        elif replica.checksums() != self._source.checksums():
            yield f"the {name} replica's rows differ from the source's"
