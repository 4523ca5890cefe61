"""Applies the changed password files of the sources, and the changed `source` sections of files that have
`apply-changes`.
"""

import math
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import Final, Protocol

import trio

from kingbus.admin.api.errors import UnavailableError
from kingbus.admin.channels.described_source import DescribedSource, ReturnRefusedError, SwitchRefusedError
from kingbus.admin.channels.models import SourcePassword
from kingbus.admin.channels.source import SourceOperations
from kingbus.admin.channels.source_keys import SETTLED_KEYS, list_values
from kingbus.base import log
from kingbus.base.errors import KingbusError
from kingbus.base.problems import Problem, ProblemCode
from kingbus.daemon.configured.cut_files import refuse_cut_tls
from kingbus.daemon.configured.given_password import ConfiguredPasswordWatcher
from kingbus.daemon.configured.initial import to_stored_source_config
from kingbus.daemon.configured.node_files import NodeFiles
from kingbus.daemon.configured.statements import Change, Statement
from kingbus.relay.source.receiver import BinlogReceiver

_KEY: Final = "source.password-file"

_log = log.get_logger("daemon")

RETRY_SECONDS: Final = 30.0
"""The pause after a refusal. A try may cost a refused login, or interrupt the pulling for some seconds."""
_PASSWORD: Final = "password"


class ChannelWithSource(Protocol):
    source: SourceOperations
    described_source: DescribedSource
    source_password: ConfiguredPasswordWatcher
    receiver: BinlogReceiver


@dataclass(frozen=True, slots=True)
class _Description:
    values: Mapping[str, str]
    password_file: str
    statement: Statement


def _name_subject(channel: str) -> str:
    return f"channels.{channel}.source" if channel else "source"


class SourceTopic:
    """The subjects `source` and `channels.NAME.source`. Implements `Topic`.

    A statement has the password too, since another account or server may need it before `SourcePasswordTopic` can
    store it.
    """

    retry_seconds_max = 5.0
    history_keys: Collection[str] = ()

    def __init__(self, channels: Callable[[], Mapping[str, ChannelWithSource]]) -> None:
        self._channels = channels
        self._files: NodeFiles | None = None
        self._descriptions: Mapping[str, _Description] = {}
        self._refusals: dict[str, tuple[float, bool]] = {}
        """When the pause of each refused subject ends, and whether a switch was refused."""

    def owns(self, subject: str) -> bool:
        return subject == "source" or (subject.startswith("channels.") and subject.endswith(".source"))

    def _list_channels(self) -> dict[str, ChannelWithSource]:
        return {_name_subject(name): each for name, each in self._channels().items()}

    def describe(self, files: NodeFiles, noted: Collection[str]) -> Mapping[str, Statement]:
        if files is not self._files:
            self._files, self._descriptions = files, dict(_read_descriptions(files))
        channels = self._list_channels()
        # A source that has left the files goes on. The first statement need not wait: later changes count against it.
        return {
            subject: each.statement
            for subject, each in self._descriptions.items()
            if subject in channels and not (files.is_fresh and subject in noted)
        }

    def find_differences(self, is_settled: Callable[[str], bool | None]) -> Iterator[Problem]:
        """Yield a warning for each source in which a command has overruled the files."""
        for subject, channel in self._list_channels().items():
            if (each := self._descriptions.get(subject)) and is_settled(subject):
                source = channel.described_source
                if text := source.describe_difference(each.values, each.password_file, expects_failovers=True):
                    yield Problem(code=ProblemCode.MEMBER_WARNS, text=f"{subject}: {text}")

    def held(self, subject: str) -> str:
        if (channel := self._list_channels().get(subject)) is None:
            return ""
        values = channel.described_source.list_held_values()
        return repr([channel.described_source.address, *(values[key] for key in values if key not in SETTLED_KEYS)])

    async def may_retry(self, subject: str) -> bool:
        """Allow a try after the pause. A switch need not wait once the old source takes no more writes."""
        channel, refusal = self._list_channels().get(subject), self._refusals.get(subject)
        if channel is None or refusal is None:
            return True
        (time, is_switch), link = refusal, channel.receiver.get_session_state()
        return (is_switch and (link.read_only or not link.is_running)) or trio.current_time() >= time

    async def apply(self, subject: str, change: Change) -> None:
        if (channel := self._list_channels().get(subject)) is None:
            raise UnavailableError("the leader does not run this channel")
        source = channel.described_source
        wanted = {key: change.text(key) for key in change.values if key != _PASSWORD}
        changed = source.list_first_changes(wanted) if change.is_first else sorted(change.changed - {_PASSWORD})
        try:
            if change.may_be_cut and "tls.mode" in changed:
                refuse_cut_tls(source.list_held_values()["tls.mode"])
            await source.apply(wanted, changed, change.text(_PASSWORD))
        except KingbusError as error:
            # Rolled back files may stay for weeks, and each try can hold up the source's commits.
            pause = math.inf if isinstance(error, ReturnRefusedError) else RETRY_SECONDS
            self._refusals[subject] = trio.current_time() + pause, isinstance(error, SwitchRefusedError)
            raise
        if change.is_first:
            _log.info("the files are noted, and their changes count from now on", subject=subject)
        elif changed:
            _log.info("a change of the files was applied", subject=subject, keys=",".join(changed))


def _read_descriptions(files: NodeFiles) -> Iterator[tuple[str, _Description]]:
    config = files.config
    if not config.apply_changes:
        return
    for name, section in (("", config.source), *((each.name, each.source) for each in config.channels)):
        tls = config.source_tls_options(section)
        source, password = to_stored_source_config(section, tls), files.source_password(name)
        if section is not None and source is not None and password is not None:
            values = list_values(source)
            statement = Statement({**values, _PASSWORD: password}, may_be_cut="mode" not in tls.model_fields_set)
            yield _name_subject(name), _Description(values, str(section.password_file or ""), statement)


def password_subject(channel: str) -> str:
    return f"channels.{channel}.{_KEY}" if channel else _KEY


class SourcePasswordTopic:
    """The subjects `source.password-file` and `channels.NAME.source.password-file`. Implements `Topic`."""

    retry_seconds_max = 300.0
    history_keys: Collection[str] = ()

    def __init__(self, channels: Callable[[], Mapping[str, ChannelWithSource]]) -> None:
        self._channels = channels
        self._retried: set[str] = set()

    def owns(self, subject: str) -> bool:
        return not subject.startswith("users.") and subject.endswith(_KEY)

    def _find(self, subject: str) -> ChannelWithSource | None:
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
