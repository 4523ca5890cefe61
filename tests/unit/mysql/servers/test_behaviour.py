"""Which differences between a candidate and the primary count, and what is advised."""

from dataclasses import replace

import pytest

from kingbus.failover.shared.handover import plan_handover
from kingbus.mysql.servers.behaviour.differences import describe_remedy, find_differences, hide_secrets
from kingbus.mysql.servers.behaviour.reading import Behaviour
from kingbus.mysql.servers.dialect import ReplicationSqlDialect


def server(address: str, version: str = "8.0.40", **variables: str) -> Behaviour:
    dialect = ReplicationSqlDialect.from_version_string(version)
    return Behaviour(address=address, dialect=dialect, variables=variables, offsets=(0,), system_offsets=(0,))


@pytest.mark.parametrize(
    ("name", "at_primary", "at_candidate", "counts"),
    [
        ("max_connections", "500", "1000", False),
        ("max_connections", "500", "151", True),
        ("max_user_connections", "50", "0", False),
        ("max_user_connections", "0", "50", True),
        ("offline_mode", "ON", "OFF", False),
        ("offline_mode", "OFF", "ON", True),
        ("collation_server", "utf8_bin", "utf8mb3_bin", False),
        ("character_set_server", "utf8", "utf8mb4", True),
        ("time_zone", "SYSTEM", "+00:00", False),
        ("init_connect", "SET NAMES utf8mb4;", "SET NAMES utf8mb4", False),
    ],
)
def test_only_a_difference_that_applications_would_notice_counts(
    name: str, at_primary: str, at_candidate: str, counts: bool
) -> None:
    primary, candidate = (replace(server("a:1"), variables={name: each}) for each in (at_primary, at_candidate))
    assert bool(find_differences(primary, candidate)) == counts


def test_no_statement_or_option_would_lock_out_the_clients_of_a_replica_or_prevent_its_start() -> None:
    primary = server(
        "a:1",
        require_secure_transport="ON",
        init_connect="INSERT INTO audit.logins VALUES (NOW())",
        lower_case_table_names="1",
    )
    candidate = server("b:1", require_secure_transport="OFF", init_connect="", lower_case_table_names="0")
    found = find_differences(replace(primary, has_tls=True), candidate)
    assert [each.name for each in found if each.by_hand] == [
        *("TLS", "lower_case_table_names", "init_connect", "require_secure_transport")
    ]
    assert not any(each.statement or (each.options and each.suits_empty_server) for each in found)


@pytest.mark.parametrize(
    ("zone", "offsets", "statement"),
    [
        ("Asia/Tokyo", (540, 540), "SET PERSIST time_zone = '+09:00'"),
        ("Europe/Berlin", (60, 120), ""),
        ("SYSTEM", (60, 120), ""),
    ],
)
def test_a_zone_that_a_candidate_lacks_is_handed_over_only_as_a_constant_offset(zone, offsets, statement) -> None:
    primary = replace(server("a:1", time_zone=zone), offsets=offsets)
    assert [each.statement for each in plan_handover(primary, server("b:1", time_zone="SYSTEM"))] == [statement]


def test_an_init_connect_is_handed_over_unless_only_its_checksum_is_known() -> None:
    primary, candidate = server("a:1", init_connect="CALL audit.login()"), server("b:1", init_connect="")
    assert [each.value for each in plan_handover(primary, candidate) if each.statement] == ["CALL audit.login()"]
    assert [each.statement for each in plan_handover(hide_secrets(primary), candidate)] == [""]
    assert not plan_handover(hide_secrets(primary), primary)


def test_named_zones_are_loaded_before_one_is_set() -> None:
    primary = replace(server("a:1", time_zone="Asia/Tokyo"), offsets=(540,), has_named_zones=True)
    found = find_differences(primary, server("b:1", time_zone="SYSTEM"))
    remedy = describe_remedy("b:1", found)
    assert remedy.startswith("load the time zones at a:1")
    assert remedy.endswith("; then at b:1: SET PERSIST time_zone = 'Asia/Tokyo'")
    assert not found[-1].suits_empty_server
