"""Which configured source the leader stores in a log that has never had one."""

from types import SimpleNamespace
from typing import Any

import pytest

from kingbus.base.pb.command_pb2 import SourceConfig
from kingbus.base.security.secrets import Secret
from kingbus.daemon.configured.initial import ChannelSettings, SourceConfigInitializer


@pytest.mark.parametrize(
    ("file", "given", "expected"),
    [("/pw", Secret("one"), ["one"]), ("/pw", Secret(""), [""]), ("", None, [""]), ("/pw", None, [])],
)
async def test_a_missing_password_file_does_not_count_as_an_empty_password(
    file: str, given: Secret | None, expected: list[str]
) -> None:
    passwords: list[str] = []

    async def store(_config: SourceConfig, password: str) -> None:
        passwords.append(password)

    async def do_nothing() -> None:
        pass

    leader: Any = SimpleNamespace(
        leadership=SimpleNamespace(is_ready=True),
        has_never_stored_source=True,
        store_initial_source=store,
        record_trial_restore=do_nothing,
        release_held_semi_sync=do_nothing,
        wait_for_cluster_key=do_nothing,
    )
    settings = ChannelSettings(
        source=SourceConfig(addresses=["db:3306"]),
        source_password=given,
        source_password_file=file,
        applies_changes=True,
    )
    initializer = SourceConfigInitializer(settings, node=leader, described=leader, source=leader, keys=leader)
    await initializer.store_initial_settings()
    assert passwords == expected
