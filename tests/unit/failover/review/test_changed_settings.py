"""Which settings a new source is compared with, and which differences stay open."""

from dataclasses import replace
from typing import Any, cast

from kingbus.base.api_types import ReviewData
from kingbus.failover.review.runner import FormerSource, choose_baseline, compare_with_baseline
from kingbus.mysql.servers.behaviour.differences import hide_secrets
from kingbus.mysql.servers.behaviour.reading import Behaviour
from kingbus.mysql.servers.dialect import ReplicationSqlDialect


def server(address: str, **variables: str) -> Behaviour:
    dialect = ReplicationSqlDialect.from_version_string("8.4.0")
    variables = {"autocommit": "ON", "lc_time_names": "en_US", "init_connect": ""} | variables
    return Behaviour(address=address, dialect=dialect, variables=variables, disabled_plugins=[], used_plugins=[])


def record(**fields: Any) -> ReviewData:
    usual = {"source_identity": "b", "identity": "a", "is_guarded": True, "reading": "", "unread": "", "leftovers": []}
    return cast("ReviewData", usual | fields)


FIRST, SECOND = server("a:1", lc_time_names="de_DE"), server("b:1")
OPEN = [compare_with_baseline(record(), FIRST, SECOND)]


def test_a_stored_reading_counts_only_while_guards_keep_it() -> None:
    assert choose_baseline(record(reading=FIRST.encode()), None) == FIRST
    assert choose_baseline(record(reading=FIRST.encode(), is_guarded=False), None) is None


def test_a_source_is_never_compared_with_itself() -> None:
    own = FormerSource(identity="b", behaviour=SECOND)
    assert choose_baseline(record(identity="b", unread="a:1", reading=SECOND.encode()), own) is None


def test_a_late_guard_does_not_raise_an_accepted_difference_again() -> None:
    assert choose_baseline(record(identity="b"), FormerSource(identity="a", behaviour=FIRST)) is None


def test_the_right_values_outlast_a_second_promotion() -> None:
    stored = record(source_identity="c", identity="b", reading=FIRST.encode(), leftovers=OPEN, is_guarded=False)
    assert choose_baseline(stored, FormerSource(identity="b", behaviour=SECOND)) == FIRST


def test_a_later_change_at_the_new_source_is_the_operators_own() -> None:
    found = compare_with_baseline(record(identity="b", leftovers=OPEN), FIRST, server("b:1", autocommit="OFF"))
    assert found is not None
    assert found["remedy"] == "at b:1: SET PERSIST lc_time_names = 'de_DE'"


def test_a_secret_in_init_connect_is_compared_but_neither_stored_nor_shown() -> None:
    former = server("a:1", init_connect="SET @pepper = 'hunter2'")
    stored = hide_secrets(former)
    assert compare_with_baseline(record(), stored, replace(former, address="b:1")) is None
    found = compare_with_baseline(record(), stored, SECOND)
    assert found is not None
    assert "hunter2" not in f"{found}{stored.encode()}"
    assert "`SELECT @@GLOBAL.init_connect` at a:1" in found["remedy"]
