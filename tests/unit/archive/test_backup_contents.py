"""What backups say of themselves, in the forms in which tools write them and people keep them."""

import bz2
import gzip
import json
import lzma
from collections.abc import Callable
from pathlib import Path

import pytest
import zstandard

from kingbus.archive import backup_contents as plan_backup
from kingbus.archive.backup_contents import BackupContents, BackupError, parse_backup_text, read_backup_metadata
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.statements.statement import QualifiedTableName

A = "3e11fa47-71ca-11e1-9e33-c80aa9429562"
B = "591a7517-fe17-11eb-8760-baab1b5962e1"
TWO = f"{A}:1-77,{B}:1-5:7"

MYSQLDUMP = f"""\
-- MySQL dump 10.13  Distrib 9.4.0, for Linux (x86_64)
SET @MYSQLDUMP_TEMP_LOG_BIN = @@SESSION.SQL_LOG_BIN;
SET @@SESSION.SQL_LOG_BIN= 0;

--
-- GTID state at the beginning of the backup
--

SET @@GLOBAL.GTID_PURGED=/*!80000 '+'*/ '{A}:1-77,
{B}:1-5:7';

--
-- Position to start replication or point-in-time recovery from
--

-- CHANGE REPLICATION SOURCE TO SOURCE_LOG_FILE='mysql-bin.000003', SOURCE_LOG_POS=157;
INSERT INTO `notes` VALUES (1,'SET @@GLOBAL.GTID_PURGED=\\'{A}:1-9\\'');
-- Dump completed on 2026-12-20  3:00:01
"""

MYSQLDUMP_5_7 = f"""\
-- MySQL dump 10.13  Distrib 5.7.40, for linux-glibc2.12 (x86_64)
SET @MYSQLDUMP_TEMP_LOG_BIN = @@SESSION.SQL_LOG_BIN;
SET @@SESSION.SQL_LOG_BIN= 0;

--
-- Position to start replication or point-in-time recovery from
--

-- CHANGE MASTER TO MASTER_LOG_FILE='mysql-bin.000003', MASTER_LOG_POS=157;
CREATE TABLE `notes` (`id` int(11) NOT NULL);
INSERT INTO `notes` VALUES (1);

--
-- GTID state at the end of the backup
--

SET @@GLOBAL.GTID_PURGED='{A}:1-79';
"""

MARIADB_DUMP = """\
/*M!999999\\- enable the sandbox mode */
-- MariaDB dump 10.19-11.4.13-MariaDB, for debian-linux-gnu (x86_64)
--
-- Position to start replication or point-in-time recovery from
--

-- CHANGE MASTER TO MASTER_LOG_FILE='mysql-bin.000001', MASTER_LOG_POS=2730;
INSERT INTO `t` VALUES (1);

-- The deferred gtid setting for slave corresponding to the master-data CHANGE-MASTER follows

-- Preferably use GTID to start replication from GTID position:

-- SET GLOBAL gtid_slave_pos='0-1-13';
/*!40103 SET TIME_ZONE=@OLD_TIME_ZONE */;

-- Dump completed on 2026-12-20  3:00:01
"""

MYDUMPER = f"""\
[config]
quote-character = BACKTICK

[source]
# Channel_Name = '' # It can be use to setup replication FOR CHANNEL
# executed_gtid_set = "{TWO}"
# SOURCE_LOG_FILE = "mysql-bin.000003"
# SOURCE_LOG_POS = 157

[`shop`.`orders`]
real_table_name=orders
"""

MYDUMPER_15 = f"""\
# Started dump at: 2023-05-05 13:57:17
[master]
# Channel_Name = '' # It can be use to setup replication FOR CHANNEL
File = mysql-bin.000003
Position = 157
Executed_Gtid_Set = {TWO}

[replication]
Executed_Gtid_Set = {A}:1-2
"""

MYDUMPER_OLD = f"""\
Started dump at: 2019-05-05 13:57:17
SHOW MASTER STATUS:
\tLog: mysql-bin.000003
\tPos: 157
\tGTID:{A}:1-77,
{B}:1-5:7

SHOW SLAVE STATUS:
\tHost: 10.0.0.1
\tLog: mysql-bin.000009
\tPos: 4
\tGTID:{A}:1-2

Finished dump at: 2019-05-05 13:57:17
"""

XTRABACKUP_INFO = f"""\
tool_name = xtrabackup
binlog_pos = filename 'mysql-bin.000003', position '157', GTID of the last change '{A}:1-77,
{B}:1-5:7'
innodb_from_lsn = 0
"""


SHELL = json.dumps(
    {
        "dumper": "mysqlsh Ver 8.4.6",
        "binlogFile": "mysql-bin.000003",
        "binlogPosition": 157,
        "gtidExecuted": f"{A}:1-77,\n{B}:1-5:7",
        "gtidExecutedInconsistent": False,
    }
)


def gtids(text: str, file: str = "", position: int = 0) -> BackupContents:
    return BackupContents(gtids=GtidSet.parse(text), binlog_file=file, position=position)


PLACE = ("mysql-bin.000003", 157)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (MYSQLDUMP, gtids(TWO)),
        (f"SET @@GLOBAL.GTID_PURGED='{A}:1-77';\n", gtids(f"{A}:1-77")),
        (f"/* SET @@GLOBAL.GTID_PURGED='+{A}:1-77';*/\n", gtids(f"{A}:1-77")),
        ("SET @@GLOBAL.GTID_PURGED=/*!80000 '+'*/ '';\n", gtids("")),
        (MARIADB_DUMP, gtids("0-1-13")),
        ("SET GLOBAL gtid_slave_pos='0-1-13,1-4-2';\n", gtids("0-1-13,1-4-2")),
        (MYDUMPER, gtids(TWO, *PLACE)),
        (MYDUMPER_15, gtids(TWO, *PLACE)),
        (MYDUMPER_OLD, gtids(TWO, *PLACE)),
        (SHELL, gtids(TWO, *PLACE)),
        (f"mysql-bin.000003\t157\t{A}:1-77,\n{B}:1-5:7\n", gtids(TWO, *PLACE)),
        ("mysql-bin.000003\t157\t0-1-13\n", gtids("0-1-13", *PLACE)),
        (XTRABACKUP_INFO, gtids(TWO, *PLACE)),
        (f"{A}:1-77,\n{B}:1-5:7\n", gtids(TWO)),
        (f"'{A}:1-77,\\n{B}:1-5:7'\n", gtids(TWO)),
    ],
)
def test_the_gtid_set_is_read_from_a_backup(text: str, said: BackupContents) -> None:
    assert parse_backup_text(text) == said


@pytest.mark.parametrize(
    "text",
    [
        "mysql-bin.000003\t157\n",
        "binlog_pos = filename 'mysql-bin.000003', position '157'\n",
        "CHANGE MASTER TO MASTER_LOG_FILE='mysql-bin.000003', MASTER_LOG_POS=157;\n",
        "-- CHANGE REPLICATION SOURCE TO SOURCE_LOG_FILE='mysql-bin.000003', SOURCE_LOG_POS=157;\n",
        "CHANGE MASTER TO\nMASTER_LOG_FILE='mysql-bin.000003', MASTER_LOG_POS=157;\n",
        "SHOW MASTER STATUS:\n\tLog: mysql-bin.000003\n\tPos: 157\n\tGTID:\n\nFinished dump\n",
    ],
)
def test_the_binlog_position_is_read_from_a_backup_without_gtids(text: str) -> None:
    assert parse_backup_text(text) == BackupContents(binlog_file="mysql-bin.000003", position=157)


@pytest.mark.parametrize("text", ["", "\n", "{}", "{", "-- MySQL dump 10.13\nCREATE TABLE t (a INT);\n"])
def test_backup_parser_returns_none_for_text_without_gtids_or_a_binlog_position(text: str) -> None:
    assert parse_backup_text(text) is None


def test_gtid_set_written_at_the_end_of_a_mysqldump_is_not_trusted() -> None:
    """The source wrote while they were read; the position is that of the rows."""
    said = parse_backup_text(MYSQLDUMP_5_7)
    assert said == BackupContents(
        binlog_file="mysql-bin.000003", position=157, claimed_gtids=GtidSet.parse(f"{A}:1-79")
    )
    without_position = MYSQLDUMP_5_7.replace("CHANGE MASTER", "")
    with pytest.raises(BackupError, match="may name transactions that the dump lacks") as refused:
        parse_backup_text(without_position)
    assert "--backup-gtids SET" in refused.value.hint
    assert parse_backup_text(without_position.replace(f"{A}:1-79", "")) == gtids("")
    assert parse_backup_text(without_position.replace("5.7.40", "5.7.41")) == gtids(f"{A}:1-79")


@pytest.mark.parametrize(
    ("version", "position", "is_sure"),
    [
        ("8.0.31", "", False),
        ("5.7.35", "", False),
        ("8.0.31", "CHANGE", True),
        ("8.0.32", "", True),
        ("5.7.41", "", True),
    ],
)
def test_a_gtid_set_dumped_without_a_lock_causes_a_warning(version: str, position: str, is_sure: bool) -> None:
    said = parse_backup_text(MYSQLDUMP.replace("9.4.0", version).replace("CHANGE", position))
    assert said is not None
    assert said.gtids == GtidSet.parse(TWO)
    assert (said.warning == "") is is_sure


PACKERS: list[Callable[[bytes], bytes]] = [
    bytes,
    gzip.compress,
    bz2.compress,
    lzma.compress,
    zstandard.ZstdCompressor().compress,
    lambda data: b"\x50\x2a\x4d\x18\4\0\0\0size" + zstandard.compress(data),  # pzstd
]


@pytest.mark.parametrize("pack", PACKERS)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_a_dump_is_read_with_any_compression_encoding_and_line_ending(
    tmp_path: Path, pack: Callable[[bytes], bytes], encoding: str, newline: str
) -> None:
    for text, said in ((MYSQLDUMP, TWO), (MARIADB_DUMP, "0-1-13"), (MYDUMPER, TWO)):
        (tmp_path / "dump").write_bytes(pack(text.replace("\n", newline).encode(encoding)))
        assert read_backup_metadata(tmp_path / "dump").gtids == GtidSet.parse(said)


@pytest.mark.parametrize("pack", PACKERS)
def test_the_gtid_set_is_found_at_the_end_of_a_long_dump(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, pack: Callable[[bytes], bytes]
) -> None:
    monkeypatch.setattr(plan_backup, "HEAD_BYTES", 4096)
    monkeypatch.setattr(plan_backup, "TAIL_BYTES", 4096)
    rows = "INSERT INTO `t` VALUES (1,'some text');\n" * 1000
    (tmp_path / "dump").write_bytes(pack(MARIADB_DUMP.replace("INSERT", rows + "INSERT").encode()))
    assert read_backup_metadata(tmp_path / "dump") == gtids("0-1-13")


def test_the_gtid_set_of_a_backup_directory_is_read_from_its_info_file(tmp_path: Path) -> None:
    (tmp_path / "xtrabackup_info").write_text("binlog_pos = filename 'b.000001', position '4'\n")
    (tmp_path / "xtrabackup_binlog_info").write_text(f"b.000001\t4\t{A}:1-77\n")
    assert read_backup_metadata(tmp_path) == gtids(f"{A}:1-77", "b.000001", 4)


@pytest.mark.parametrize(
    ("logged", "applied", "contained"),
    [
        ("", "0-1-50", "0-1-50"),  # a replica that does not log what it applies
        ("0-2-10,1-2-3", "0-1-50", "0-1-50,1-2-3"),  # which once was the primary
        ("0-2-90", "0-1-50", "0-2-90"),  # a promoted one
    ],
)
def test_backup_with_binlog_and_replica_gtid_positions_uses_the_later_position(
    tmp_path: Path, logged: str, applied: str, contained: str
) -> None:
    for text in (
        f"SHOW MASTER STATUS:\n\tGTID:{logged}\n\nSHOW SLAVE STATUS:\n\tGTID:{applied}\n\n",
        f"[master]\nExecuted_Gtid_Set = {logged}\n\n[replication]\nExecuted_Gtid_Set = {applied}\n",
        (
            f"[master]\nExecuted_Gtid_Set = {logged}\n\n[replication]\n# Gtid_IO_Pos = '0-1-99'\n"
            f"# Gtid_Slave_Pos = '{applied}'\n"
        ),
        f"[master]\nExecuted_Gtid_Set = {logged}\n\n[replication]\n# Gtid_Slave_Pos = {applied}\n",
        f"-- SET GLOBAL gtid_slave_pos='{logged}';\n-- SET GLOBAL gtid_slave_pos='{applied}';\n",
    ):
        assert parse_backup_text(text) == gtids(contained)
    (tmp_path / "xtrabackup_binlog_info").write_text(f"b.000001\t4\t{logged}\n")
    (tmp_path / "xtrabackup_slave_info").write_text(f"SET GLOBAL gtid_slave_pos = '{applied}';\n")
    assert read_backup_metadata(tmp_path).gtids == GtidSet.parse(contained)


def test_an_unreadable_backup_or_one_without_a_position_is_refused_with_its_name(tmp_path: Path) -> None:
    (tmp_path / "empty").mkdir()
    (tmp_path / "notes.txt").write_text("nothing")
    (tmp_path / "cut.gz").write_bytes(gzip.compress(MYSQLDUMP.encode())[:40])
    (tmp_path / "damaged.gz").write_bytes(gzip.compress(b"")[:10] + b"\xff" * 40)
    (tmp_path / "bad").write_text("SET @@GLOBAL.GTID_PURGED='x:1';\n")
    (tmp_path / "shell").mkdir()
    (tmp_path / "shell" / "@.json").write_text(SHELL.replace("false", "true"))
    with pytest.raises(BackupError, match="is not a consistent state of the source"):
        read_backup_metadata(tmp_path / "shell")
    with pytest.raises(BackupError, match="empty has none of mariadb_backup_binlog_info, xtra"):
        read_backup_metadata(tmp_path / "empty")
    with pytest.raises(BackupError, match=r"notes\.txt does not show which transactions"):
        read_backup_metadata(tmp_path / "notes.txt")
    with pytest.raises(BackupError, match="missing cannot be read: No such file"):
        read_backup_metadata(tmp_path / "missing")
    for name in ("cut.gz", "damaged.gz"):
        with pytest.raises(BackupError, match=f"{name} cannot be read"):
            read_backup_metadata(tmp_path / name)
    with pytest.raises(BackupError, match=r"bad: 'x' in a GTID set is not a server uuid"):
        read_backup_metadata(tmp_path / "bad")


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
@pytest.mark.parametrize("head_bytes", [512, 1 << 20])
@pytest.mark.parametrize(
    ("whole", "end"),
    [
        (MYSQLDUMP, "-- Dump completed"),
        (MYSQLDUMP + MYSQLDUMP.replace("completed on", "completed at"), "-- Dump completed at"),
        (  # without comments
            (
                "/*!40101 SET @OLD_CHARACTER_SET_CLIENT=@@CHARACTER_SET_CLIENT */;\n"
                f"SET @@GLOBAL.GTID_PURGED='{TWO}';\n"
                "/*!40101 SET CHARACTER_SET_CLIENT=@OLD_CHARACTER_SET_CLIENT */;\n"
            ),
            "/*!40101 SET CHARACTER",
        ),
        (f"SET @@GLOBAL.GTID_PURGED='{TWO}';\nINSERT INTO `t` VALUES (1),(2);\n", "(2)"),
    ],
)
def test_truncated_sql_dump_is_refused(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    pack: Callable[[bytes], bytes],
    head_bytes: int,
    whole: str,
    end: str,
) -> None:
    monkeypatch.setattr(plan_backup, "HEAD_BYTES", head_bytes)
    (tmp_path / "dump").write_bytes(pack(whole.encode()))
    assert read_backup_metadata(tmp_path / "dump").gtids == GtidSet.parse(TWO)
    (tmp_path / "dump").write_bytes(pack(whole.partition(end)[0].encode()))
    with pytest.raises(BackupError, match="was cut off"):
        read_backup_metadata(tmp_path / "dump")


def test_unfinished_mysql_shell_dump_or_non_regular_file_is_refused(tmp_path: Path) -> None:
    (tmp_path / "@.json").write_text(SHELL)
    (tmp_path / "@.sql").touch()
    with pytest.raises(BackupError, match=r"has no @\.done\.json"):
        read_backup_metadata(tmp_path)
    (tmp_path / "@.done.json").touch()
    assert read_backup_metadata(tmp_path).gtids
    with pytest.raises(BackupError, match="is not a regular file"):
        read_backup_metadata(Path("/dev/zero"))


def test_parser_handles_thousands_of_incomplete_change_master_lines() -> None:
    assert parse_backup_text("CHANGE MASTER TO\n" * 30_000) is None


@pytest.mark.parametrize("chunk_bytes", [40, 1 << 20])
def test_row_count_per_table_is_read_from_a_sql_dump(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, chunk_bytes: int
) -> None:
    rows = r"""-- Host: db1    Database: shop
CREATE TABLE `it's` (
  `id` int
);
INSERT INTO `it's` VALUES (1,'),('),(2,'a\'),(\\'),(3,_binary '\\\'');
REPLACE  INTO `it's` (`id`, `b`) VALUES (4,NULL);
DELIMITER ;;
/*!50003 CREATE*/ /*!50017 DEFINER=`root`@`%`*/ /*!50003 TRIGGER `tr` AFTER DELETE ON `t` BEGIN
INSERT INTO `it's` VALUES (5);
DELIMITER ;
USE `mysql`;
CREATE TABLE `user` (`id` int);
USE `crm`;
CREATE TABLE IF NOT EXISTS `empty` (`id` int);
CREATE TABLE `lines` (`id` int);
INSERT INTO `lines` VALUES
(1,'x'),
(2,'y');
"""
    monkeypatch.setattr(plan_backup, "HEAD_BYTES", 100)
    monkeypatch.setattr(plan_backup, "TAIL_BYTES", chunk_bytes)
    text = f"SET @@GLOBAL.GTID_PURGED='{A}:1';\n/*!40101 SET NAMES utf8 */;\n{rows}"
    (tmp_path / "dump").write_text(text)
    found = read_backup_metadata(tmp_path / "dump", counts=True)
    assert found.stored_program_counts == {"triggers": 1}
    assert found.tables == {
        QualifiedTableName("shop", "it's"): 4,
        QualifiedTableName("crm", "empty"): 0,
        QualifiedTableName("crm", "lines"): 2,
    }


@pytest.mark.parametrize(
    ("engine", "after", "is_doubted"),
    [
        ("InnoDB", "-- Dumping data for table `t`\n", False),
        ("InnoDB", "-- Dumping data for table `t`\n-- WHERE:  id > 5\n", True),
        ("InnoDB", "", True),
        ("MRG_MyISAM", "", False),
    ],
)
def test_a_dump_of_only_some_rows_causes_a_warning(
    tmp_path: Path, engine: str, after: str, *, is_doubted: bool
) -> None:
    table = f"USE `s`;\n-- Table structure for table `t`\nCREATE TABLE `t` (\n) ENGINE={engine};\n"
    (tmp_path / "dump").write_text(MYSQLDUMP.replace("-- Dump c", f"{table}{after}-- Dump c"))
    assert bool(read_backup_metadata(tmp_path / "dump", counts=True).warning) is is_doubted


@pytest.mark.parametrize("key", ["", ",\n  PRIMARY KEY (`id`)"])
def test_a_table_without_a_primary_key_in_an_unlocked_dump_causes_a_warning(tmp_path: Path, key: str) -> None:
    (dump := tmp_path / "shop.sql").write_text(
        "-- MySQL dump 10.13  Distrib 8.0.33, for Linux (x86_64)\n"
        f"SET @@GLOBAL.GTID_PURGED=/*!80000 '+'*/ '{A}:1-79';\n"
        f"USE `shop`;\nCREATE TABLE `t` (\n  `id` int{key}\n) ENGINE=InnoDB;\n-- Dump completed\n"
    )
    assert ("shop.t has no primary key" in read_backup_metadata(dump, counts=True).warning) == (not key)
