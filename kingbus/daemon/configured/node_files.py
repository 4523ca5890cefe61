"""Watches a node's password files, and with `apply-changes` its configuration file."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from kingbus.base.errors import ConfigError
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.security.reloaded_files import file_change_stamp
from kingbus.base.security.secrets import Secret, SecretError
from kingbus.daemon import config as configuration
from kingbus.daemon.config import ChannelServerSection, Config, ServerSection, SourceSection
from kingbus.daemon.config.credentials import (
    ChannelCredentials,
    Credentials,
    is_special_file,
    list_password_files,
    read_watched_password,
)
from kingbus.daemon.configured.cut_files import ends_in_open_user
from kingbus.daemon.startup.options import NodeOptions

CORRECT_FILE: Final = "correct that file; no restart is needed"
CONFIG_STILL_LOOKS: Final = 5
"""At how many further looks, a second apart, the configuration file must be unchanged before it counts."""

_Stamps = Mapping[Path, tuple[int, ...] | None]


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeFiles:
    """What a node's files said when they were last read."""

    config: Config
    """The newest valid configuration with `apply-changes`, else that of the start."""
    passwords: Mapping[Path, Secret] = field(default_factory=dict)
    """The content of each usable password file."""
    started_with: Credentials = field(default_factory=Credentials)
    faults: tuple[str, ...] = ()
    is_fresh: bool = False
    """Whether the node has only just started, so that its configuration file may be half written."""
    open_user: str = ""
    """The user within which the configuration file ends, if more text could change that user's `tables`."""

    def source_password(self, channel: str) -> Secret | None:
        """Return the password of a channel's source. It is empty if none is configured, and None if its file is bad."""
        sections = {"": self.config.source} | {each.name: each.source for each in self.config.channels}
        section = sections.get(channel)
        if section is not None and section.password_file is not None:
            return self.passwords.get(section.password_file)
        return (None if channel else self.started_with.source_password) or Secret("")

    def update(self, known: Credentials) -> Credentials:
        """Return `known` with the present content of the usable password files of sources and listeners."""

        def read(
            section: SourceSection | ServerSection | ChannelServerSection | None, old: Secret | None
        ) -> Secret | None:
            return self.passwords.get(section.password_file, old) if section and section.password_file else old

        channels = dict(known.channels)
        for each in self.config.channels:
            old = channels.get(each.name, ChannelCredentials())
            channels[each.name] = ChannelCredentials(
                source_password=read(each.source, old.source_password),
                server_password=read(each.server, old.server_password),
            )
        return replace(
            known,
            source_password=read(self.config.source, known.source_password),
            server_password=read(self.config.server, known.server_password),
            channels=channels,
        )

    def problems(self) -> Iterator[Problem]:
        for text in self.faults:
            yield Problem(code=ProblemCode.MEMBER_WARNS, text=text, action=CORRECT_FILE)


class FileWatcher:
    """Reads the files again when they have changed. `look` blocks."""

    def __init__(self, options: NodeOptions) -> None:
        self._options = options
        self._file = options.config_file if options.config.apply_changes else None
        self._seen: _Stamps | None = None
        self._taken: _Stamps | None = None
        self._empty_at_start = _list_empty_files(options)
        self._config = options.config
        self._open_user = ""
        self._still_looks = 0
        self.files: NodeFiles | None = None
        """None until the files have been read."""

    @property
    def is_idle(self) -> bool:
        """Whether there is no file that could change."""
        return self.files is not None and not self._taken

    def look(self) -> bool:
        """Read changed files, and tell whether it did. They must have stood still, since they may be half written."""
        seen, self._seen = self._seen, self._stamps()
        self._still_looks = self._still_looks + 1 if self._seen == seen else 0
        if self.files is not None and self._taken is not None:
            is_config_new = self.files.is_fresh or (self._file and self._seen[self._file] != self._taken[self._file])
            if not is_config_new and self._seen == self._taken:
                return False
            if self._still_looks < (CONFIG_STILL_LOOKS if is_config_new else 1):
                return False
        else:
            self._open_user = self._find_open_user(self._config)
        earlier = self._config, self._open_user
        faults = list(self._read_config())
        passwords: dict[Path, Secret] = {}
        for key, path in list_password_files(self._config).items():
            if is_special_file(path) and not key.startswith("users."):
                continue  # A pipe can be read only once, which the start did.
            try:
                passwords[path] = read_watched_password(path, may_be_empty=path in self._empty_at_start)
            except SecretError as error:
                faults.append(f"{key}: {error.explain()}; no login is changed")
        if any(file_change_stamp(path) != stamp for path, stamp in self._seen.items()):
            self._config, self._open_user = earlier
            return False
        if self._stamps().keys() != self._seen.keys():
            self._seen = self._stamps()
            return False  # The new configuration names other files.
        self._taken = self._seen
        self._empty_at_start -= {path for path, password in passwords.items() if password}
        self.files = NodeFiles(
            config=self._config,
            passwords=passwords,
            started_with=self._options.credentials,
            faults=tuple(faults),
            is_fresh=self.files is None and self._file is not None,
            open_user=self._open_user,
        )
        return True

    def _stamps(self) -> _Stamps:
        paths = filter(None, (self._file, *list_password_files(self._config).values()))
        return {path: file_change_stamp(path) for path in paths}

    def _read_config(self) -> Iterator[str]:
        """Take the configuration file's present content, or yield why not."""
        if self._file is None or is_special_file(self._file):
            return
        try:
            found = configuration.load(self._file, joins=True)
        except ConfigError as error:
            yield f"the changed configuration file is not applied: {'; '.join(map(str, error.problems))}"
        else:
            if found.apply_changes:
                self._config, self._open_user = found, self._find_open_user(found)

    def _find_open_user(self, config: Config) -> str:
        """Return the last user of `config`, unless the file shows that this user's `tables` are complete."""
        file = self._options.config_file
        if not config.users or file is None or is_special_file(file):
            return ""
        with suppress(ConfigError, OSError, UnicodeError):
            text = file.read_text(encoding="utf-8")
            # The file may have been completed since the start read it.
            if not ends_in_open_user(text) and configuration.load(file, joins=True).users == config.users:
                return ""
        return config.users[-1].name


def _list_empty_files(options: NodeOptions) -> set[Path]:
    """List the sources' password files that were empty at the start, which stands for an account without a password."""
    config, credentials = options.config, options.credentials
    found = [(config.source, credentials.source_password)]
    found += [(each.source, credentials.channels[each.name].source_password) for each in config.channels]
    return {each.password_file for each, password in found if each and each.password_file and password == Secret("")}
