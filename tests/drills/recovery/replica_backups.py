"""Backups of a replica that goes on applying, each taken as the manual says."""

from pathlib import Path

from tests.drills.recovery.databases import Database
from tests.support import backups


def attach(replica: Database, source: Database, *, was_primary: bool) -> None:
    """If it `was_primary`, its own log has the first transaction, from before a switchover."""
    if was_primary:
        replica.run(f"SET server_id = {source.server.server_id}", "CREATE DATABASE shop")
        replica.run("SET server_id = DEFAULT", "SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos")
    replica.server.change_source(host=source.server.host, port=source.server.port)
    replica.server.start_replica()
    replica.server.wait_for_gtids(source.server.gtid_executed())


def dump(replica: Database, file: Path, *, logs: bool) -> None:
    """With `--dump-slave`, the dump of MariaDB has both of its positions."""
    options = ["--dump-slave=2", "--gtid"] if replica.is_mariadb and not logs else []
    backups.dump(replica.server, file, *options)


def copy_files(replica: Database, files: Path) -> None:
    """By mariadb-backup, or by CLONE."""
    if replica.is_mariadb:
        backups.back_up_files(replica.server, files, "--slave-info")
    else:
        backups.clone_files(replica.server, files)
