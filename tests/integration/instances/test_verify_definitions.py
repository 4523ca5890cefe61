"""`instance verify` compares defaults, constraints, partitioning and table options, however a release prints them."""

import json

import pytest

from kingbus.cli.common.outcomes import ExitCode
from tests.support.installations import MARIADB, MYSQL_9, MYSQL_57, MYSQL_80, MYSQL_84
from tests.support.scenes.verification import Comparison, address
from tests.support.servers import ADMIN_PASSWORD
from tests.support.versions import nightly
from tests.support.world import World

pytestmark = pytest.mark.mysql

TABLES = (
    """CREATE TABLE shop.spelled (
        id INT(5) AUTO_INCREMENT PRIMARY KEY, a INT DEFAULT -1, b INT(5) ZEROFILL DEFAULT 7, c TINYINT(1) DEFAULT TRUE,
        d DECIMAL(6, 2) DEFAULT 1.5, e FLOAT DEFAULT 0.1, f DOUBLE DEFAULT 1e20, g BIT(4) DEFAULT 5,
        h BINARY(4) DEFAULT 'ab', i VARBINARY(4) DEFAULT 0xFF0027, j CHAR(20) CHARSET utf8mb4 DEFAULT 'é, ''(\\\\ 😀',
        k CHAR(9) CHARSET latin1 DEFAULT 'é\\n', l ENUM('x', 'DEFAULT') DEFAULT 'DEFAULT' COMMENT 'DEFAULT 1', m TEXT,
        n TIMESTAMP(3) NULL DEFAULT NOW(3) ON UPDATE NOW(3), o TIMESTAMP NULL DEFAULT '2020-01-02 03:04:05',
        p DATETIME DEFAULT LOCALTIME, q YEAR DEFAULT 2020, r JSON, s CHAR(4) DEFAULT 'NULL',
        `default` SET('') DEFAULT '',
        t VARCHAR(30) CHARSET utf8mb4 AS (CONCAT(a + 1, 'x')) STORED, u BIGINT AS (IF(a IS NULL, 0, a * 2)),
        v TEXT AS (JSON_UNQUOTE(JSON_EXTRACT(r, '$.a'))), UNIQUE KEY (a DESC, m(5)) USING BTREE COMMENT 'u'
    ) CHARSET utf8 COMMENT 'PARTITION BY'""",
    "CREATE TABLE shop.parent (id INT PRIMARY KEY, code INT, UNIQUE KEY code (code))",
    """CREATE TABLE shop.child (
        id INT PRIMARY KEY, a INT, b INT, c INT DEFAULT 1, d CHAR(1) DEFAULT 'x', CONSTRAINT positive CHECK (c > 0),
        CONSTRAINT to_id FOREIGN KEY (a) REFERENCES shop.parent (id) ON DELETE RESTRICT ON UPDATE NO ACTION,
        CONSTRAINT to_code FOREIGN KEY (b) REFERENCES shop.parent (code) ON DELETE CASCADE
    )""",
    """CREATE TABLE shop.years (d DATE) PARTITION BY RANGE ( YEAR(d)+1 )
        SUBPARTITION BY HASH (TO_DAYS(d)) SUBPARTITIONS 2
        (PARTITION p0 VALUES LESS THAN (2000), PARTITION p1 VALUES LESS THAN MAXVALUE)""",
    """CREATE TABLE shop.lists (a CHAR(2), d DATE) PARTITION BY LIST COLUMNS (a, d)
        (PARTITION p0 VALUES IN (('a', '2020-01-01'), ('é', NULL)))""",
    "CREATE TABLE shop.hashed (id INT PRIMARY KEY) PARTITION BY LINEAR KEY () PARTITIONS 3",
    "CREATE TABLE shop.rest (id INT) PARTITION BY HASH (id MOD 7) PARTITIONS 2",
    "CREATE TABLE shop.plain (id INT)",
)
HARMLESS_CHANGES = (
    "ALTER TABLE shop.spelled AUTO_INCREMENT = 900, COMMENT 'other', STATS_PERSISTENT = 0",
    "ALTER TABLE shop.child DROP FOREIGN KEY to_id",
    "ALTER TABLE shop.child ADD FOREIGN KEY (a) REFERENCES shop.parent (id)",
)
CHANGES = {
    "ALTER TABLE shop.child ALTER d SET DEFAULT 'X'": "`child`, column `d`: different",
    "ALTER TABLE shop.spelled MODIFY n TIMESTAMP(3) NULL DEFAULT NOW(3)": "`spelled`, column `n`: different",
    "ALTER TABLE shop.spelled MODIFY id INT": "`spelled`, column `id`: different",
    "ALTER TABLE shop.child DROP FOREIGN KEY to_code": "`child`, foreign key (`b`): missing",
    "ALTER TABLE shop.plain ADD UNIQUE (id)": "`plain`, unique key (`id`): extra",
    "ALTER TABLE shop.years DROP PARTITION p0": "`years`, partitioning: different",
    "ALTER TABLE shop.hashed REMOVE PARTITIONING": "`hashed`, partitioning: different",
    "ALTER TABLE shop.plain ENGINE = MyISAM": "`plain`, options: different",
    "ALTER TABLE shop.parent DEFAULT CHARSET ascii": "`parent`, options: different",
}


def findings(comparison: Comparison) -> set[str]:
    """Compare as a user who may only read, and return what differs in the definitions of `shop`."""
    done = comparison.command("--json", "--tables", "shop.*", user="reader")
    found = json.loads(done.stdout)["objects"]
    assert done.returncode == (ExitCode.NOT_EXACT if found else ExitCode.EXACT), done
    return {f"{it['name'].removeprefix('`shop`.')}: {it['verdict']}" for it in found if it["kind"] == "definition"}


@pytest.mark.parametrize(
    ("name", "newer"),
    [
        (MYSQL_57, MYSQL_80),
        nightly(MYSQL_80, MYSQL_84),
        nightly(MYSQL_84, MYSQL_9),
        nightly(MARIADB, ""),
    ],
)
def test_definitions_differ_only_if_they_act_differently(world: World, name: str, newer: str):
    comparison = Comparison(world, name, newer=newer)
    monitor = "SLAVE MONITOR" if comparison.is_mariadb else "REPLICATION CLIENT"
    comparison.write(
        *TABLES, f"CREATE USER reader IDENTIFIED BY '{ADMIN_PASSWORD}'", f"GRANT SELECT, {monitor} ON *.* TO reader"
    )
    comparison.tamper(*HARMLESS_CHANGES)
    assert findings(comparison) == set()

    comparison.tamper(*CHANGES, "ALTER TABLE shop.parent ADD CHECK (id > 0)")
    checks = set() if name == MYSQL_57 else {"`parent`, checks: different"}
    assert findings(comparison) == {*CHANGES.values(), *checks}


def test_a_mark_stays_until_the_definitions_are_equal_too(world: World):
    comparison = Comparison(world, MARIADB)
    assert comparison.add(comparison.replica).returncode == 0

    def doctor() -> tuple[list[str], str]:
        told = json.loads(comparison.node.command("doctor", "--json").stdout)
        return [it["subject"] for it in told["not_asked"] if "never compared" in it["reason"]], str(told["findings"])

    notes, problems = doctor()
    assert (notes, "never compared" in problems) == ([f"rows of {address(comparison.replica)}"], False)
    comparison.write("CREATE TABLE shop.t (id INT PRIMARY KEY, a INT DEFAULT 1 CHECK (a > 0))")
    comparison.tamper("INSERT INTO shop.t VALUES (1, 1)")
    assert set(comparison.unequal()) == {"t"}

    comparison.tamper("DELETE FROM shop.t", "ALTER TABLE shop.t MODIFY a INT DEFAULT 1 CHECK (a > 1)")
    done = comparison.command()
    assert (done.returncode, "stays suspect" in done.stdout) == (1, True), done
    comparison.tamper("ALTER TABLE shop.t MODIFY a INT DEFAULT 1, ADD CHECK (a > 0), ADD KEY (a)")
    done = comparison.command()
    assert (done.returncode, "no longer suspected" in done.stdout) == (ExitCode.NOT_EXACT, True), done
    assert not doctor()[0]
