"""Which texts of SHOW CREATE TABLE count as the same definition."""

import pytest

from kingbus.failover.verify.comparison import judge_object
from kingbus.failover.verify.table_rules import parse_create_table


@pytest.mark.parametrize(
    ("own", "other", "verdict"),
    [
        ("`a` int(11) DEFAULT NULL", "`a` int", "equal"),
        ("`a` char(4) DEFAULT 'NULL'", "`a` char(4) DEFAULT NULL", "different"),
        ("`a` int DEFAULT -1", "`a` int DEFAULT -2", "different"),
        ("`a` double DEFAULT 1e-20", "`a` double DEFAULT 1e-21", "different"),
        ("`a` bit(2) DEFAULT b'1'", "`a` bit(2) DEFAULT b'10'", "different"),
        ("`a` binary(2) DEFAULT 'a\\0'", "`a` binary(2) DEFAULT 0x6100", "equal"),
        ("`a` text DEFAULT (_utf8mb4'x')", "`a` text DEFAULT (_latin1'x')", "equal"),
        ("`a` int DEFAULT ((`b` + 1))", "`a` int DEFAULT ((`b` + 2))", "not-compared"),
        ("`a` int DEFAULT (rand())", "`a` int DEFAULT '1'", "different"),
        ("`a` int /*!80023 INVISIBLE */", "`a` int", "different"),
        ("CONSTRAINT `t_chk_1` CHECK ((`a` > 0))", "CONSTRAINT `t_chk_2` CHECK ((`a` > 0))", "equal"),
        ("CONSTRAINT `c` CHECK (`a`) /*!80016 NOT ENFORCED */", "CONSTRAINT `c` CHECK (`a`)", "different"),
        (
            "FOREIGN KEY (`a`) REFERENCES `p` (`a`) ON DELETE SET NULL",
            "FOREIGN KEY (`a`) REFERENCES `p` (`a`)",
            "different",
        ),
        ("FOREIGN KEY (`a`) REFERENCES `p` (`a`)", "FOREIGN KEY (`a`) REFERENCES `q` (`a`)", "different"),
        ("UNIQUE KEY `x` (`a`(5))", "UNIQUE KEY `y` (`a`(5) DESC)", "equal"),
    ],
)
def test_parts_of_two_releases(own: str, other: str, verdict: str) -> None:
    ours, theirs = (
        parse_create_table(f"CREATE TABLE `t` ({it})", is_mixed=True, has_checks=True) for it in (own, other)
    )
    verdicts = {judge_object(ours.get(name), theirs.get(name), is_mixed=True)[0] for name in ours | theirs}
    assert verdicts | {"equal"} == {"equal", verdict}
