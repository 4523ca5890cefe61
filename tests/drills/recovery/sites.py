"""The site of one incident: a source that lives through it, its relay, and its backup."""

import math
import random
import re
import subprocess
import time
from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor, wait
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from threading import Event

import pymysql

from tests.drills.recovery import replica_backups
from tests.drills.recovery.databases import Database, Databases
from tests.drills.recovery.hints import numbers_in
from tests.drills.recovery.incidents import DEFAULT_DUMP, OF_REPLICA, SNAPSHOT, Incident
from tests.drills.recovery.workloads import Transaction
from tests.support import backups
from tests.support.cluster import KingbusCluster, run_kingbus
from tests.support.log_forms import LARGE_ENTRIES, LONG_RUNS, pace
from tests.support.online_changes import TOOLS
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER
from tests.support.waiting import wait_for

_SETTINGS = {"heartbeat-interval": "50ms", "election-timeout": "300ms"}


class ViolationError(Exception):
    """The recovery did not keep a promise."""


class WrongDataError(ViolationError):
    """It claims to be exact, and the tables are not what they should be."""


class Site:
    """`backup` is the file that was restored, and `whole_backup` a sound one of the same set."""

    def __init__(self, incident: Incident, databases: Databases, directory: Path) -> None:
        self.incident = incident
        self.databases = databases
        self.source, self.restored, self.reference = databases.all[:3]
        self.cluster = KingbusCluster(directory, count=1, settings=_SETTINGS)
        self.backup = self.whole_backup = directory / "dump.sql"
        self.backup_gtids = ""
        self.was_overtaken = False
        self.until = ""
        """A time between the last transaction that is wanted and the next."""
        self.application_errors = 0
        self._extra_gtids: dict[int, int] = {}
        """Of each online schema change, by its number; -1 for a statement that is not logged."""
        self._directory = directory
        self._files = directory / "files"
        self._draw = random.Random(incident.seed)

    def happen(self) -> None:
        """Everything up to the restored backup."""
        incident, (node,) = self.incident, self.cluster.nodes
        self.note(str(incident))
        node.launch()
        for database in reversed(self.databases.all):
            database.reset(incident.binlog_format)
        metadata = "FULL" if incident.has_full_metadata else "DEFAULT"
        self.source.run(f"SET GLOBAL binlog_row_metadata = {metadata}")
        node.wait_ready()
        pull = partial(self.cluster.start_receiver, self.source.server, flavor=incident.flavor)
        if incident.form != LARGE_ENTRIES:
            pull()
        self.cluster.start_listeners()
        for number, transaction in enumerate(incident.transactions, start=1):
            if 0 < number - incident.backed_up <= incident.during:
                continue
            if incident.end == "until" and number == incident.last + 1:
                self._commit(number, transaction, pause=self._let_the_end_pass)
            else:
                self._commit(number, transaction)
            self.note(f"{number}: {'; '.join(transaction.statements)}")
            if incident.form == LONG_RUNS:
                pace()
            if number in incident.rotations:
                self.source.run("FLUSH NO_WRITE_TO_BINLOG BINARY LOGS")
            if number == incident.backed_up:
                self._back_up()
            if number == incident.rows_of:
                backups.dump(self.source.server, self._directory / "other.sql", is_plain=True)
        written = len(incident.transactions)
        assert self._logged() == self._sequence(written), "each transaction has one GTID"
        if incident.form == LARGE_ENTRIES:
            pull()
        self._wait_for_relay(written)
        if incident.rows_of:
            self._mislabel((self._directory / "other.sql").read_text())
        self.restore()
        if incident.during:
            self._find_moment()

    @property
    def named(self) -> Path:
        """What the operator gives as `--backup`."""
        if self.incident.is_of_files:
            return self._files
        metadata = self._directory / "metadata"
        return metadata if self.backup != self.whole_backup and metadata.exists() else self.backup

    def end(self) -> None:
        """End all but the servers."""
        self.cluster.__exit__()

    def note(self, text: str) -> None:
        """A line in the drill's own log."""
        with (self._directory / "drill.log").open("a") as diary:
            diary.write(f"{datetime.now(UTC):%T.%f} {text}\n")

    def transactions_in(self, gtids: str) -> set[int]:
        """The numbers of those whose last GTID is in the set."""
        numbers, named = range(len(self.incident.transactions) + 1), numbers_in(gtids)
        return {each for each in numbers if self._sequence(each) in named}

    def gtid(self, number: int, *, plus: int = 0) -> str:
        """The transaction's last one, or one that follows it."""
        server, number = self.source.server, self._sequence(number) + plus
        if self.source.is_mariadb:
            return f"0-{server.server_id}-{number}"
        return f"{server.server_uuid()}:{number}"

    def restore(self) -> None:
        """Load the backup into an empty server. Nobody notices if the client fails at a cut."""
        if self._files.exists():
            self.note("the files are restored")
            backups.start_from(self.restored.server, self._files)
            return
        self.note(f"{self.backup.name} is restored")
        self.restored.reset(self.incident.binlog_format)
        backups.load(self.restored.server, self.backup, may_fail=self.backup != self.whole_backup)

    def run_reference(self, last: int, left_out: Collection[int] = ()) -> Database:
        """The reference server, after it has run the workload up to there."""
        numbered = enumerate(self.incident.transactions[:last], start=1)
        self.reference.replay(each for number, each in numbered if number not in left_out)
        return self.reference

    def recover(self, command: str, options: list[str]) -> subprocess.CompletedProcess[str]:
        """`kingbus recover run` or `plan` for the restored server."""
        server = self.restored.server
        target = f"mysql://{ADMIN_USER}@{server.host}:{server.port}"
        environment = {
            "KINGBUS_ADMIN": self.cluster.nodes[0].admin_url,
            "KINGBUS_LOGINS": str(self._directory / "no-logins.json"),
            "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD,
            "TMPDIR": str(self._directory),  # for the files of keys
        }
        words = ["recover", command, "--target", target, *options]
        with ThreadPoolExecutor(1) as thread:
            running = thread.submit(run_kingbus, *words, environment=environment, seconds=120)
            # Without an end, these writes would be recovered too.
            while self.incident.end and not wait([running], 0.1).done:
                self._write_late()
        done = running.result()
        self.note(f"$ kingbus {' '.join(words)}: exit {done.returncode}")
        self.note(f"{done.stderr}{done.stdout}".rstrip())
        return done

    def _sequence(self, number: int) -> int:
        return number + sum(extra for at, extra in self._extra_gtids.items() if at <= number)

    def _logged(self) -> int:
        return max(numbers_in(self.source.server.gtid_executed()))

    def _commit(self, number: int, transaction: Transaction, pause: Callable[[], None] = lambda: None) -> None:
        if not (transaction.tool and transaction.migration):
            self.source.commit(transaction, pause)
            if self.incident.rollout:  # a statement that changes no row has no GTID
                self._extra_gtids[number] = self._logged() - self._sequence(number)
            return
        pause()
        with TOOLS[transaction.tool](self.source.server, "shop", transaction.migration):
            self.source.run(transaction.statements[0])
        self._extra_gtids[number] = self._logged() - self._sequence(number)
        self.note(f"{transaction.tool} has ended with {self.gtid(number)}")

    def _write_late(self) -> None:
        try:
            for (table,) in self.source.server.execute("SHOW TABLES FROM shop"):
                if table not in {"stock", "pings", "clicks"}:
                    self.source.run(f"UPDATE shop.`{table}` SET amount = amount + 1")
        except pymysql.err.DatabaseError as error:
            self.note(f"the application fails: {error}")
            self.application_errors += 1

    def _back_up(self) -> None:
        incident, donor = self.incident, self.source
        self.backup_gtids = donor.server.gtid_executed()
        if incident.backup == OF_REPLICA:
            donor = self.reference if incident.replica_logs else self.databases.all[3]
            was_primary = donor.is_mariadb and not incident.replica_logs
            replica_backups.attach(donor, self.source, was_primary=was_primary)
        is_taken = Event()
        with ThreadPoolExecutor(1) as threads:
            writing = threads.submit(self._write_meanwhile, is_taken)
            try:
                self._take_backup(donor)
            finally:
                is_taken.set()
            writing.result()
        if donor is not self.source:
            donor.server.stop_replica()

    def _write_meanwhile(self, is_taken: Event) -> None:
        """Slowly enough to outlast the backup, and the rest at once."""
        incident = self.incident
        pause = 0.04 if incident.is_of_files else 0.005
        with self.source.server.connect() as link, link.cursor() as cursor:
            for transaction in incident.transactions[incident.backed_up :][: incident.during]:
                for statement in ("BEGIN", *transaction.statements, "COMMIT"):
                    cursor.execute(statement)
                is_taken.wait(pause)

    def _find_moment(self) -> None:
        """The rows say where a backup under writes stands, whatever it claims."""
        incident = self.incident
        held = int(self.restored.server.value("SELECT COUNT(*) FROM shop.pings"))
        self.note(f"the backup has {held} of the {incident.during} transactions during it")
        self.was_overtaken = 0 < held < incident.during
        last = incident.backed_up + held
        self.backup_gtids = self.gtid(last).replace(":", ":1-")

    def _take_backup(self, donor: Database) -> None:
        incident = self.incident
        if incident.backup == SNAPSHOT:
            count = partial(donor.server.value, "SELECT COUNT(*) FROM shop.pings")
            wait_for(lambda: not incident.during or count() > 2, what="the writes to begin")
            backups.take_snapshot(donor.server, self._files)
        elif incident.is_of_files:
            replica_backups.copy_files(donor, self._files)
        elif incident.backup == OF_REPLICA and incident.has_gtids:
            replica_backups.dump(donor, self.backup, logs=incident.replica_logs)
        else:
            self._dump(donor)

    def _dump(self, donor: Database) -> None:
        incident = self.incident
        says_none = not (incident.has_gtids or donor.is_mariadb)
        backups.dump(donor.server, self.backup, *(["--set-gtid-purged=OFF"] if says_none else []))
        text = self.backup.read_text()
        if donor.is_mariadb and not incident.has_gtids:  # it has no option for that
            self.backup.write_text(re.sub(r"(?m)^.*gtid_slave_pos.*\n", "", text))
        if incident.backup == "cut off":
            cut = self._draw.randrange(text.index("INSERT INTO"), text.rindex("UNLOCK TABLES"))
            self.backup = self._directory / "cut.sql"
            self.backup.write_text(text[:cut])

    def _mislabel(self, text: str) -> None:
        """Make a backup of these rows that claims the set of the sound one.

        mysqldump does so if it has to wait for its locks. myloader tells the server no set at all.
        """
        self.backup, purged = self._directory / "other.sql", r"(?m)^SET @@GLOBAL.GTID_PURGED.*$"
        claim = ""
        if self.incident.backup == DEFAULT_DUMP:
            claim = f"SET @@GLOBAL.GTID_PURGED='{self.backup_gtids}';"
        else:
            text = f"SET sql_log_bin=0;\n{text}"
            metadata = f"[source]\nexecuted_gtid_set = {self.backup_gtids}\n"
            (self._directory / "metadata").write_text(metadata)
        self.backup.write_text(re.sub(purged, claim, text))

    def _let_the_end_pass(self) -> None:
        """No commit falls into the second of the end, as MariaDB logs no finer times."""
        self._wait_for_relay(self.incident.last)
        second = math.ceil(time.time())
        self.until = datetime.fromtimestamp(second, UTC).isoformat()
        wait_for(lambda: time.time() > second + 1, what="the end to pass")

    def _wait_for_relay(self, number: int) -> None:
        (node,) = self.cluster.nodes
        wait_for(
            lambda: number in self.transactions_in(node.status()["executed_gtid_set"]),
            what=f"the relay to have transaction {number}",
            explain=node.receiver_status,
        )
