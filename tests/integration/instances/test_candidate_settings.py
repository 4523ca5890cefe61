"""A candidate's settings are compared with the primary's, and the printed remedies work, with real servers."""

import re
from collections.abc import Sequence

import pytest

from kingbus.base.security.secrets import Secret
from kingbus.failover.readiness.candidates import (
    compare_settings,
    copy_settings,
    find_settings_warning,
    list_candidate_warnings,
)
from kingbus.mysql.servers.behaviour.table import SETTINGS
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.server import OperatorAccount
from tests.support import catalogue, server_certificates, servers
from tests.support.installations import MARIADB, MYSQL_9, MYSQL_57, MYSQL_80, MYSQL_84
from tests.support.scenes.failover import address
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer
from tests.support.versions import nightly
from tests.support.world import World

pytestmark = pytest.mark.mysql

OPERATOR = OperatorAccount(ADMIN_USER, Secret(ADMIN_PASSWORD))
RELEASES = [MYSQL_9, MARIADB, nightly(MYSQL_57), nightly(MYSQL_80), nightly(MYSQL_84)]
OTHER_VALUES = {
    "time_zone": "+09:00",
    "sql_mode": "ANSI_QUOTES,NO_BACKSLASH_ESCAPES",
    "old_mode": "ZERO_DATE_TIME_CAST",
    "character_set_server": "latin2",
    "collation_server": "latin2_bin",
    "character_set_collations": "utf8mb4=utf8mb4_bin",
    "default_collation_for_utf8mb4": "utf8mb4_general_ci",
    "lc_time_names": "de_DE",
    "block_encryption_mode": "aes-256-cbc",
    "default_regex_flags": "DOTALL",
    "default_storage_engine": "MyISAM",
    "enforce_storage_engine": "InnoDB",
    "disabled_storage_engines": "ARCHIVE",
    "innodb_default_row_format": "compact",
    "innodb_autoinc_lock_mode": "0",
    "system_versioning_alter_history": "KEEP",
    "transaction_isolation": "READ-COMMITTED",
    "completion_type": "CHAIN",
    "updatable_views_with_limit": "NO",
    "max_allowed_packet": str(256 << 20),
    "sql_select_limit": "100000",
    "init_connect": "SET NAMES 'utf8mb4';\nSET time_zone = \"+01:00\"",
    "mandatory_roles": "`it's`@`%`,`a\\b#`",
    "proxy_protocol_networks": "192.0.2.0/24",
    "authentication_policy": "caching_sha2_password,,",
    "default_authentication_plugin": "sha256_password",
    "innodb_ft_max_token_size": "80",
    "ft_max_word_len": "80",
}
LEFT_ALONE = {
    *("lower_case_table_names", "innodb_encrypt_tables", "default_table_encryption", "require_secure_transport"),
    *("offline_mode", "max_password_errors", "max_user_connections", "secure_auth", "local_infile", "tls_version"),
}
"""They need more than a value, or their defaults are at the end of their range."""


def start(world: World, name: str, number: int, *extra: str) -> MySQLServer:
    named = {MYSQL_9: servers.modern, MARIADB: servers.mariadb}
    installation = named[name]() if name in named else servers.release(name)
    defaults = catalogue.named("standby-defaults")
    return world.server(installation, f"db{number}", server_id=number, extra=extra, configuration=defaults)


def differences(primary: MySQLServer, candidate: MySQLServer) -> list[str]:
    return [each.name for each in compare_settings(OPERATOR, address(primary), address(candidate))]


def option_lines(advice: str) -> list[str]:
    return re.findall(r'`(\w+ = (?:"(?:\\.|[^"])*"|[^`]*))`', advice)


def follow(primary: MySQLServer, candidate: MySQLServer) -> None:
    """Do what the warning says, and restart the candidate."""
    warning = find_settings_warning(OPERATOR, address(primary), address(candidate))
    assert warning
    before, _, statements = warning.action.partition(f"at {address(candidate)}: ")
    for statement in filter(None, re.split(r"; (?=SET (?:GLOBAL|PERSIST)|INSTALL)", statements)):
        candidate.execute(statement)
    candidate.set_extra(option_lines(before))
    candidate.restart()


def change_everything(server: MySQLServer) -> Sequence[str]:
    """Give each setting that the server has another value, and return their names."""
    values = dict(server.execute("SHOW GLOBAL VARIABLES"))
    dialect = ReplicationSqlDialect.from_version_string(values["version"])
    changes = {}
    for each in SETTINGS:
        name = each.name if each.name in values else each.former_name
        if name in values and name not in LEFT_ALONE:
            other = OTHER_VALUES.get(each.name) or {"ON": "OFF", "OFF": "ON"}.get(values[name])
            changes[each] = name, other or str(int(values[name]) + 1)
    server.set_extra([f"{name}={value}" for each, (name, value) in changes.items() if not each.is_dynamic(dialect)])
    server.restart()
    for each, (name, value) in changes.items():
        if each.is_dynamic(dialect):
            server.execute(f"SET GLOBAL {name} = %s", int(value) if value.isdigit() else value)
    return [each.name for each in changes]


@pytest.mark.parametrize("release", RELEASES)
def test_fresh_servers_are_alike_and_the_remedy_of_each_difference_works(world: World, release: str) -> None:
    primary, candidate = start(world, release, 1), start(world, release, 2, "read_only=ON", "event_scheduler=OFF")
    assert list_candidate_warnings(OPERATOR, address(primary), [address(candidate)]) == []
    changed = change_everything(primary)
    assert differences(primary, candidate) == changed
    follow(primary, candidate)
    has_no_option = {each.name for each in SETTINGS if not each.has_option}
    can_persist = release not in {MARIADB, MYSQL_57}
    assert differences(primary, candidate) == ([] if can_persist else [e for e in changed if e in has_no_option])


@pytest.mark.parametrize("release", [MYSQL_9, nightly(MARIADB)])
def test_another_certificate_authority_and_a_lacking_tls_version_differ(world: World, release: str) -> None:
    own, other = (
        ("ssl", f"ssl_ca={files.ca}", f"ssl_cert={files.cert}", f"ssl_key={files.key}")[release != MARIADB :]
        for files in (server_certificates.write(world.directory), server_certificates.write(world.directory, "other"))
    )
    primary, candidate = start(world, release, 1, *own), start(world, release, 2, *other, "tls_version=TLSv1.3")
    assert differences(primary, candidate) == ["certificate authority", "tls_version"]
    warning = find_settings_warning(OPERATOR, address(primary), address(candidate))
    assert warning
    candidate.set_extra([*own, *option_lines(warning.action)])
    candidate.restart()
    assert differences(primary, candidate) == []


@pytest.mark.parametrize("release", [MYSQL_9, MARIADB])
def test_a_copy_gets_the_primarys_values_and_no_secret_is_shown(world: World, release: str) -> None:
    primary, copy = start(world, release, 1, "skip_show_database=ON"), start(world, release, 2, "read_only=ON")
    primary.execute("SET GLOBAL time_zone = '-03:30', GLOBAL init_connect = %s", "SET @pepper = 'hunter2'")
    assert "hunter2" not in str(find_settings_warning(OPERATOR, address(primary), address(copy)))
    said: list[str] = []
    notes = "\n".join(copy_settings(OPERATOR, address(primary), address(copy), said.append))
    assert said == [f"gave {address(copy)} the primary's time_zone, init_connect"]
    assert "hunter2" not in notes
    assert differences(primary, copy) == ["skip_show_database"]
    copy.set_extra(option_lines(notes))
    copy.restart()
    assert differences(primary, copy) == (["init_connect"] if release == MARIADB else [])


@pytest.mark.thorough
def test_system_means_the_zone_of_each_machine(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    def start_in(zone: str, number: int) -> MySQLServer:
        monkeypatch.setenv("TZ", zone)
        return start(world, MYSQL_9, number)

    tokyo, berlin, utc = start_in("JST-9", 1), start_in("CET-1CEST,M3.5.0,M10.5.0/3", 2), start_in("UTC0", 3)
    assert "SYSTEM (+00:00), not SYSTEM (+01:00 and +02:00). Unless that is intended, give the machine" in str(
        find_settings_warning(OPERATOR, address(berlin), address(utc))
    )
    follow(tokyo, utc)
    assert differences(tokyo, utc) == differences(utc, tokyo) == []


@pytest.mark.thorough
def test_a_plugin_counts_only_if_an_account_uses_it(world: World) -> None:
    primary, candidate = start(world, MYSQL_80, 1), start(world, MYSQL_84, 2)
    assert differences(primary, candidate) == []
    primary.execute("CREATE USER shop IDENTIFIED WITH mysql_native_password BY 'secret'")
    assert differences(primary, candidate) == ["mysql_native_password"]
    follow(primary, candidate)
    assert differences(primary, candidate) == []


@pytest.mark.thorough
def test_the_remedy_suits_a_newer_release(world: World) -> None:
    primary, candidate = start(world, MYSQL_57, 1, "character_set_server=utf8"), start(world, MYSQL_80, 2)
    assert "sql_mode" not in differences(primary, candidate)
    primary.execute("SET GLOBAL sql_mode = 'NO_AUTO_CREATE_USER,STRICT_ALL_TABLES'")
    follow(primary, candidate)
    assert differences(primary, candidate) == []
