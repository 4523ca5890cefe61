"""Whether a commit that a semi-sync source confirms is in the relay."""

import pytest

from kingbus.source.promise import breach, semi_sync_of


@pytest.mark.parametrize("word", ["source", "master"])
@pytest.mark.parametrize(
    ("enabled", "status", "needed", "others", "code"),
    [
        ("ON", "ON", 1, 0, None),
        ("ON", "ON", 2, 1, None),
        ("ON", "ON", 1, 1, "semi-sync-shared"),
        ("ON", "ON", 2, 3, "semi-sync-shared"),
        ("ON", "OFF", 1, 0, "semi-sync-timed-out"),
        ("OFF", "OFF", 1, 0, "semi-sync-off"),
    ],
)
def test_it_is_if_the_source_waits_for_the_relay_itself(
    word: str, enabled: str, status: str, needed: int, others: int, code: str | None
) -> None:
    prefix, replica = f"rpl_semi_sync_{word}_", "replica" if word == "source" else "slave"
    count = f"{prefix}wait_for_{replica}_count"
    semi_sync = semi_sync_of(
        {f"{prefix}enabled": enabled, count: str(needed)}, {f"{prefix}status": status}
    )
    found = breach("db:1", semi_sync, others=others)
    assert (found and found.code) == code
    assert code != "semi-sync-shared" or f"{count} = {others + 1}" in found.action


def test_a_server_without_the_plugin_promises_nothing() -> None:
    assert breach("db:1", semi_sync_of({}, {}), others=0).code == "semi-sync-off"
