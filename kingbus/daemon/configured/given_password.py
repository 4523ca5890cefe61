"""Copies a password from a configured file or environment variable into the Raft log.

The password in the Raft log is the one in use. The configured password replaces it only if the configured password has
changed since this node last read it, so an old file never undoes a later change by an operator. While the two passwords
differ, `ConfiguredPasswordWatcher.describe_mismatch` returns a warning.

A start or a reload stores a changed password at once. So does the watching of a listener's file, which is this node's
alone. A source's password that was only noticed waits for a majority (see `source_topic`), or until the relay has
stopped because the source refuses the stored one.

A hash of each configured password is stored in the data directory, so that the node can tell whether a password file
has changed since it was last read. Only a changed file may replace the password in the Raft log, because an operator
may have changed the password there in the meantime. The hashes are salted scrypt digests.
"""

import hashlib
import hmac
import json
import math
import secrets
import threading
from collections.abc import Collection
from dataclasses import KW_ONLY, dataclass
from typing import Final, Protocol

import trio

from kingbus.admin.api.errors import UnavailableError, status_of
from kingbus.base import log
from kingbus.base.backoff import ExponentialBackoff
from kingbus.base.errors import KingbusError
from kingbus.base.security.secrets import Secret
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.cluster.storage.directory import DataDirectory
from kingbus.cluster.storage.layout import PASSWORD_DIGESTS_FILE

_SALT_BYTES: Final = 16
_SCRYPT_PARAMETERS: Final = {"n": 1 << 14, "r": 8, "p": 1, "dklen": 32}
"""The scrypt cost parameters for password digests. One digest takes 16 MiB and about 50 ms, the same as for the
passwords of replicas' accounts.
"""

_log = log.get_logger("daemon")

PASSWORD_RETRY_DELAY_SECONDS_MIN: Final = 10.0
PASSWORD_RETRY_DELAY_SECONDS_MAX: Final = 600.0
"""The longest pause before a password that the source refused is tried again. Retries must be rare, because MySQL may
lock an account after repeated failed logins.
"""


class StoredPassword(Protocol):
    """The interface for reading, comparing and replacing one password in the Raft log: either the password for the
    source, or the password with which replicas log in.
    """

    def current_value(self) -> object | None:
        """Return the password stored in the Raft log, or its hash, so that callers can detect a change. Return None if
        no password is stored.
        """

    async def matches(self, password: Secret) -> bool:
        """Return whether `password` is the stored password."""

    async def replace(self, password: Secret) -> None:
        """Replace the password in the Raft log by `password`. Raises a KingbusError, and keeps the old password, if
        that fails.
        """

    async def may_retry(self) -> bool:
        """Return whether it is safe to try a new password again after the server refused it, without the risk of
        locking the account.
        """

    async def is_locked_out(self) -> bool:
        """Return whether work has stopped because the stored password is refused."""


@dataclass(eq=False, repr=False)
class ConfiguredPasswordWatcher:
    """Watches one password from a file or environment variable, and writes the password to the Raft log when the
    operator has changed it.

    `name` is the key under which `PasswordDigestStore` keeps a digest of the last value that was read.
    """

    name: str
    _: KW_ONLY
    stored: StoredPassword
    memory: PasswordDigestStore
    runner: ThreadRunner
    counts_first: bool = False

    def __post_init__(self) -> None:
        """Create the tracker for one password from a file or environment variable.

        Normally that password replaces the password in the Raft log only after a change. With `counts_first`, it also
        does so the first time that this node reads it.
        """
        self._lock = trio.Lock()
        self._given: Secret | None = None
        self._origin = ""
        self._compared: object | None = None
        self._differs = False
        self._is_due = False
        self._refusal = ""
        self._is_refused = False
        self._is_noticed = False
        self._is_noted: bool | None = None
        self._next_try = -math.inf
        self._backoff = ExponentialBackoff(PASSWORD_RETRY_DELAY_SECONDS_MIN, PASSWORD_RETRY_DELAY_SECONDS_MAX)

    def set_configured_password(self, password: Secret | None, origin: str) -> None:
        """Set the password that was just read from the configuration. `origin` is the name of the file or environment
        variable that contained the password.
        """
        if password != self._given or self._is_noticed:
            self._given, self._compared = password, None
            self._differs = self._is_due = self._is_noticed = False
        self._origin = origin
        self._refusal, self._is_refused = "", False
        self._next_try = -math.inf
        self._backoff.reset()

    def notice_password(self, password: Secret | None, origin: str, *, waits: bool) -> None:
        """Take the present content of a watched file. With `waits`, a change is left to the majority."""
        if password != self._given:
            self.set_configured_password(password, origin)
            self._is_noticed, self._is_noted = waits, None
            self._next_try = trio.current_time() + PASSWORD_RETRY_DELAY_SECONDS_MIN if waits else -math.inf

    def set_noted(self, is_noted: bool | None) -> None:
        """Say whether the log has noted the file's content, or None if it has not been offered."""
        self._is_noted = is_noted

    @property
    def awaits_majority(self) -> bool:
        """Whether the file has changed at this node, and the log still has another password."""
        return self._is_noticed and self._is_due

    @property
    def is_emptied(self) -> bool:
        """Whether a watched file is empty. Only a reload takes that for an account without a password."""
        return self._is_noticed and not self._given

    @property
    def is_comparing(self) -> bool:
        """Whether it is not known yet if the file has changed."""
        return self._given is not None and self._compared is None and self.stored.current_value() is not None

    def describe_problem(self) -> str:
        """Return the warning for the status, unless the offer of the file's content speaks for it."""
        return "" if self._is_noted is False and (self._is_noticed or not self._refusal) else self.describe_mismatch()

    def describe_mismatch(self) -> str:
        """Return a warning if the configured password is not in use because the Raft log holds a different password.
        Otherwise return an empty string.
        """
        if not self._differs:
            return ""
        if self.is_emptied:
            return f"{self._origin} is empty; no login is changed"
        if self._refusal:
            return f"the new password in {self._origin} was not accepted: {self._refusal}"
        if self._is_due:
            return ""
        return (
            f"the password in {self._origin} is not used: it differs from the one in the log, "
            "which has precedence as the cluster's replicated configuration"
        )

    async def store_if_changed(self) -> None:
        """Write the configured password to the Raft log if it has changed since this node last read it, and differs
        from the password in the log.
        """
        async with self._lock:
            await self._store_password_if_changed()

    async def _store_password_if_changed(self) -> None:
        given, stored = self._given, self.stored.current_value()
        if given is None or stored is None:
            self._differs = False
            return
        if stored != self._compared:
            await self._compare_with_stored_password(given, stored)
        if self.awaits_majority and self._is_noted:
            # The majority has had its say, and something later has overruled it.
            self._is_due = False
            await self.runner(self.memory.remember_password, self.name, given)
        if self._is_due and not self.is_emptied and trio.current_time() >= self._next_try:
            await self._store_configured_password(given)

    async def _store_configured_password(self, given: Secret) -> None:
        if self._is_refused or self._is_noticed:
            self._next_try = trio.current_time() + PASSWORD_RETRY_DELAY_SECONDS_MIN
            may_try = self.stored.is_locked_out if self._is_noticed else self.stored.may_retry
            if not await may_try() or given is not self._given:
                return
            self._next_try = trio.current_time() + self._backoff.next_delay()
        try:
            await self.stored.replace(given)
        except KingbusError as error:
            self._refusal, known = error.explain(), self._refusal
            self._is_refused = status_of(error) != UnavailableError.http_status
            if not self._is_refused:
                # Storing the password failed for a temporary reason, such as a missing Raft leader. The next call
                # retries without a delay.
                return
            if self._refusal != known:
                _log.warning(self.describe_mismatch())
            self._next_try = max(self._next_try, trio.current_time() + PASSWORD_RETRY_DELAY_SECONDS_MIN)
        else:
            self._refusal = ""
            _log.info("a changed password was stored in the log", origin=self._origin)

    async def _compare_with_stored_password(self, given: Secret, stored: object) -> None:
        """Decide whether the password from the configuration has to replace the password in the Raft log.

        If not, record the configured password's digest in `PasswordDigestStore`, so that a later change of the password
        can be detected.
        """
        is_first = self._compared is None
        differs = not await self.stored.matches(given)
        held = await self.runner(self.memory.matches_remembered_password, self.name, given) if is_first else None
        # The configured password may replace the stored password only right after it was read. If the two differ later,
        # somebody has changed the password in the Raft log, and that change must not be undone.
        is_due = differs and is_first and (self.counts_first if held is None else not held)
        if not is_due and not held:
            await self.runner(self.memory.remember_password, self.name, given)
        if given is not self._given:
            # Discard the comparison's result, because the password file was reloaded while the comparison ran.
            return
        self._compared, self._differs, self._is_due, self._refusal = stored, differs, is_due, ""
        if warning := self.describe_problem():
            _log.warning(warning)


class PasswordDigestStore:
    """Stores a digest of each configured password, by name, to detect when the password changes.

    All methods block, and may be called in any thread.
    """

    def __init__(self, directory: DataDirectory) -> None:
        self._directory = directory
        self._lock = threading.Lock()
        self._digests = self._read_digest_file()

    def matches_remembered_password(self, name: str, password: Secret) -> bool | None:
        """Return whether `password` matches the digest saved under `name`, or None if no digest is saved under that
        name.
        """
        known = self._digests.get(name)
        if known is None:
            return None
        salt, digest = known[:_SALT_BYTES], known[_SALT_BYTES:]
        return hmac.compare_digest(_scrypt_digest(password, salt), digest)

    def remember_password(self, name: str, password: Secret) -> None:
        """Save a salted digest of `password` to disk under `name`, replacing any previous digest.
        Raises StorageError.
        """
        salt = secrets.token_bytes(_SALT_BYTES)
        digest = salt + _scrypt_digest(password, salt)
        with self._lock:
            self._digests[name] = digest
            self._write()

    def forget_by_name_prefix(self, beginnings: Collection[str]) -> None:
        """Delete the saved password digests whose names start with any prefix in `beginnings`, such as those of a
        removed channel. Raises StorageError.
        """
        with self._lock:
            gone = [name for name in self._digests if name.startswith(tuple(beginnings))]
            for name in gone:
                del self._digests[name]
            if gone:
                self._write()

    def _write(self) -> None:
        text = json.dumps({name: each.hex() for name, each in self._digests.items()}, indent=2)
        self._directory.write_file(PASSWORD_DIGESTS_FILE, f"{text}\n".encode(), mode=0o600)

    def _read_digest_file(self) -> dict[str, bytes]:
        path = self._directory.path / PASSWORD_DIGESTS_FILE
        try:
            return {name: bytes.fromhex(text) for name, text in json.loads(path.read_bytes()).items()}
        except FileNotFoundError:
            return {}
        except (OSError, ValueError, TypeError, AttributeError) as error:
            # Continue without the saved password digests. No password file then counts as changed, so a file that
            # differs from the password in the Raft log only causes a warning.
            _log.warning(
                "the file of password digests cannot be read and will be replaced", file=str(path), reason=str(error)
            )
            return {}


def _scrypt_digest(password: Secret, salt: bytes) -> bytes:
    return hashlib.scrypt(password.reveal().encode(), salt=salt, **_SCRYPT_PARAMETERS)
