"""A server's version is read alike everywhere."""

import pytest

from kingbus.mysql.protocol.versions import parse_server_version


@pytest.mark.parametrize(
    ("text", "numbers", "flavor"),
    [
        ("8.4.6-log", (8, 4, 6), "mysql"),
        ("8.0.mysql_aurora.3.04.0", (8, 0, 0), "mysql"),
        ("5.7.44-48-log", (5, 7, 44), "mysql"),
        ("5.5.5-10.11.6-MariaDB-0+deb12u1", (10, 11, 6), "mariadb"),
        ("mariadb", (), "mariadb"),
        ("", (), "mysql"),
    ],
)
def test_server_version_string_is_parsed(text: str, numbers: tuple[int, ...], flavor: str) -> None:
    assert (parse_server_version(text).numbers, parse_server_version(text).flavor) == (numbers, flavor)


@pytest.mark.parametrize("text", ["", "11.8.3-MariaDB"])
def test_mysql_version_comparisons_are_false_for_unknown_or_non_mysql_servers(text: str) -> None:
    assert not parse_server_version(text).is_mysql_at_least(8)
    assert not parse_server_version(text).is_mysql_before(99)


def test_only_mysql_releases_before_the_fix_keep_dead_replica_entries() -> None:
    old = ["5.5.62", "5.6.47", "5.7.29-log", "8.0.19"]
    others = ["5.6.48", "5.7.30", "8.0.20", "8.4.2", "5.5.5-10.3.9-MariaDB", ""]
    found = [e for e in old + others if parse_server_version(e).keeps_dead_replica_entries]
    assert found == old
