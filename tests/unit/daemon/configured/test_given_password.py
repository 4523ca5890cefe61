"""When the password in a file counts, and when the one in the log."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import trio

from kingbus.admin.api.errors import SourceRefusedError, UnavailableError
from kingbus.base.errors import KingbusError
from kingbus.base.security.secrets import Secret
from kingbus.cluster.storage.directory import DataDirectory
from kingbus.cluster.storage.layout import PASSWORD_DIGESTS_FILE
from kingbus.daemon.configured.given_password import ConfiguredPasswordWatcher, PasswordDigestStore


class Log:
    """Holds one password; whom it is for refuses others while there is a `refusal`."""

    def __init__(self) -> None:
        self.text: str | None = None
        self.refusal: KingbusError | None = None
        self.is_healthy = False
        self.has_stopped = False
        self.tries = 0

    def current_value(self) -> str | None:
        return self.text

    async def matches(self, password: Secret) -> bool:
        return password.reveal() == self.text

    async def replace(self, password: Secret) -> None:
        self.tries += 1
        if self.refusal is not None:
            raise self.refusal
        self.text = password.reveal()

    async def may_retry(self) -> bool:
        return not self.is_healthy

    async def is_locked_out(self) -> bool:
        return self.has_stopped


class Node:
    """A node that may be started again on its directory."""

    def __init__(self, directory: DataDirectory) -> None:
        self.directory = directory
        self.log = Log()
        self.given: ConfiguredPasswordWatcher

    async def start(self, text: str, *, counts_first: bool = False) -> str:
        """Start with this text in the file; what is told afterwards."""
        self.given = ConfiguredPasswordWatcher(
            "source", stored=self.log, memory=PasswordDigestStore(self.directory), runner=run, counts_first=counts_first
        )
        return await self.read(text)

    async def read(self, text: str) -> str:
        """Read the file again."""
        self.given.set_configured_password(Secret(text), "/the/file")
        return await self.go_on()

    async def go_on(self) -> str:
        for _ in range(3):
            await self.given.store_if_changed()
        return self.given.describe_mismatch()


async def run(function: Callable[..., object], *arguments: object) -> object:
    return function(*arguments)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    with DataDirectory.open_or_create(tmp_path) as directory:
        yield Node(directory)


async def test_changed_password_file_does_not_override_a_password_set_later_by_command(node: Node) -> None:
    """After a restart or while running; then whoever changes the log has the last word."""
    node.log.text = "one"
    assert await node.start("one") == ""
    assert await node.start("two") == ""
    assert node.log.text == "two"
    assert await node.read("three") == ""
    assert node.log.text == "three"

    node.log.text = "typed later"
    assert "/the/file is not used: it differs from the one in the log" in await node.go_on()
    assert "/the/file is not used: it differs from the one in the log" in await node.read("three")
    assert "/the/file is not used: it differs from the one in the log" in await node.start("three")
    assert node.log.text == "typed later"
    assert await node.start("four") == ""
    assert node.log.text == "four"
    for secret in (b"one", b"two", b"three", b"four"):
        assert secret not in (node.directory.path / PASSWORD_DIGESTS_FILE).read_bytes()
    assert (node.directory.path / PASSWORD_DIGESTS_FILE).stat().st_mode & 0o777 == 0o600


async def test_newly_configured_password_file_does_not_override_the_stored_password(node: Node) -> None:
    """Nobody knows which is newer. Arguments that were typed for this start count."""
    node.log.text = "log"
    assert "which has precedence" in await node.start("file")
    assert await node.start("new file") == ""
    assert node.log.text == "new file"

    (node.directory.path / PASSWORD_DIGESTS_FILE).write_text("damaged")
    assert "which has precedence" in await node.start("file")
    (node.directory.path / PASSWORD_DIGESTS_FILE).unlink()
    assert await node.start("argument", counts_first=True) == ""
    assert node.log.text == "argument"


async def test_rejected_new_source_password_is_not_retried_while_the_old_one_works(
    node: Node, autojump_clock: object
) -> None:
    """It is not tried again while the stored one works, because servers lock users."""
    node.log.text = "old"
    await node.start("old")
    node.log.refusal = SourceRefusedError("Access denied for user 'repl'")
    node.log.is_healthy = True
    assert "was not accepted: Access denied" in await node.read("new")
    await trio.sleep(3600)
    await node.go_on()
    assert node.log.tries == 1

    node.log.refusal, node.log.is_healthy = None, False  # changed at the source
    await trio.sleep(3600)
    assert await node.go_on() == ""
    assert node.log.text == "new"


async def test_setting_a_password_by_command_stops_retries_of_a_rejected_password_file(
    node: Node, autojump_clock: object
) -> None:
    """It is the later one."""
    node.log.text = "old"
    await node.start("old")
    node.log.refusal = SourceRefusedError("Access denied for user 'repl'")
    await node.read("new")
    node.log.text, node.log.refusal = "typed later", None
    await trio.sleep(3600)
    assert "which has precedence" in await node.go_on()
    assert node.log.text == "typed later"


async def test_password_change_is_retried_after_failing_for_lack_of_a_leader(node: Node) -> None:
    node.log.text = "old"
    await node.start("old")
    node.log.refusal = UnavailableError("no leader")
    assert "no leader" in await node.read("new")
    node.log.refusal = None
    assert await node.go_on() == ""
    assert node.log.text == "new"


async def test_noticed_password_waits_for_the_majority_or_a_reload_or_a_lockout(
    node: Node, autojump_clock: object
) -> None:
    async def notice(text: str) -> None:
        node.given.notice_password(Secret(text), "/the/file", waits=True)
        await trio.sleep(3600)
        await node.go_on()

    node.log.text = "old"
    await node.start("old")
    await notice("one")
    assert (node.log.text, node.given.awaits_majority) == ("old", True)
    await node.read("one")
    assert node.log.text == "one"
    node.log.has_stopped = True
    await notice("two")
    assert node.log.text == "two"


async def test_noticed_empty_file_is_reported_and_never_tried(node: Node, autojump_clock: object) -> None:
    node.log.text, node.log.has_stopped = "old", True
    await node.start("old")
    node.given.notice_password(Secret(""), "/the/file", waits=True)
    await trio.sleep(3600)
    assert await node.go_on() == "/the/file is empty; no login is changed"
    assert not node.log.tries


async def test_password_that_the_log_has_noted_and_overruled_stays_unused_after_a_restart(node: Node) -> None:
    node.log.text = "old"
    await node.start("old")
    node.log.text = "typed later"
    node.given.notice_password(Secret("late"), "/the/file", waits=True)
    node.given.set_noted(True)
    assert "which has precedence" in await node.go_on()
    await node.start("late")
    assert node.log.text == "typed later"


async def test_removing_a_channel_clears_its_password_file_tracking(node: Node) -> None:
    """Also on disk, and nothing else."""
    memory = PasswordDigestStore(node.directory)
    for name in ("source", "channels.one.source", "channels.one.server", "channels.one-b.source"):
        memory.remember_password(name, Secret("secret"))
    memory.forget_by_name_prefix(["channels.one.", "channels.two."])
    for each in (memory, PasswordDigestStore(node.directory)):
        assert each.matches_remembered_password("source", Secret("secret"))
        assert each.matches_remembered_password("channels.one-b.source", Secret("secret"))
        assert each.matches_remembered_password("channels.one.source", Secret("secret")) is None
