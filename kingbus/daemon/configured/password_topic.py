"""Applies the changed password files of the sources."""

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Final, Protocol

from kingbus.admin.channels.models import SourcePassword
from kingbus.admin.channels.source import SourceOperations
from kingbus.base import log
from kingbus.base.problems import ProblemCode
from kingbus.daemon.configured.given_password import ConfiguredPasswordWatcher
from kingbus.daemon.configured.node_files import NodeFiles
from kingbus.daemon.configured.statements import Change, Statement
from kingbus.relay.source.receiver import BinlogReceiver

_log = log.get_logger("daemon")

_KEY: Final = "source.password-file"


class ChannelWithPassword(Protocol):
    source: SourceOperations
    receiver: BinlogReceiver
    source_password: ConfiguredPasswordWatcher


def password_subject(channel: str) -> str:
    return f"channels.{channel}.{_KEY}" if channel else _KEY


class SourcePasswordTopic:
    """The subjects `source.password-file` and `channels.NAME.source.password-file`. Implements `Topic`."""

    retry_seconds_max = 300.0
    history_keys: Collection[str] = ()

    def __init__(self, channels: Callable[[], Mapping[str, ChannelWithPassword]]) -> None:
        self._channels = channels
        self._retried: set[str] = set()

    def owns(self, subject: str) -> bool:
        return not subject.startswith("users.") and subject.endswith(_KEY)

    def _find(self, subject: str) -> ChannelWithPassword | None:
        return next((each for name, each in self._channels().items() if password_subject(name) == subject), None)

    def describe(self, files: NodeFiles, noted: Collection[str]) -> Mapping[str, Statement]:
        return dict(self._describe(files, noted))

    def _describe(self, files: NodeFiles, noted: Collection[str]) -> Iterator[tuple[str, Statement]]:
        config, channels = files.config, self._channels()
        for name, source in (("", config.source), *((each.name, each.source) for each in config.channels)):
            if name not in channels or source is None or source.password_file is None:
                continue
            subject, password = password_subject(name), files.passwords.get(source.password_file)
            watcher = channels[name].source_password
            is_news, is_known = watcher.awaits_majority, not watcher.is_comparing
            # A cluster whose files never change gets no note.
            if password and (is_news or subject in noted or (config.apply_changes and is_known)):
                yield subject, Statement({"user": source.user, "password": password}, is_news=is_news)

    def held(self, subject: str) -> str:
        channel = self._find(subject)
        return channel.source.stored.password() if channel is not None else ""

    async def may_retry(self, subject: str) -> bool:
        """Allow a login while the relay does not pull, and one more once the source refuses the stored password.

        Further failed logins could lock the account that still works.
        """
        if (channel := self._find(subject)) is None or (status := channel.receiver.status()).status != "running":
            return True
        if all(each.code != ProblemCode.SOURCE_PASSWORD for each in status.problems):
            self._retried.discard(subject)
            return False
        is_first = subject not in self._retried
        self._retried.add(subject)
        return is_first

    async def apply(self, subject: str, change: Change) -> None:
        channel = self._find(subject)
        if channel is None or "password" not in change.changed:
            return
        stored = channel.source.stored.find_password_for_user(change.text("user"))
        if stored is not None and stored != change.values["password"]:
            await channel.source.stored.change_password(SourcePassword(mysql_password=change.text("password")))
            self._retried.discard(subject)
            _log.info("a changed password was stored in the log", origin=subject)
