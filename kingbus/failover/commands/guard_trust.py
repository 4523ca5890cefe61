"""Ends a guard's trust in the former cluster key, with which a thief could pose as a node and get the new token.

The --ca file of `setup update --new-secrets` has the new key's authorities, and then the former ones. Once the cluster
uses the new key, the guard keeps a copy without the former ones, and uses that, also after a restart.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.files import path_exists, replace_file_atomically
from kingbus.base.security.login_files import read_login_file
from kingbus.cli.common import trust
from kingbus.cli.common.any_member import MEMBER_REQUEST_SECONDS_MAX, ClusterConnection

_CHECK_SECONDS: Final = 3.0


class GuardTrust:
    """Call `resume` before connecting, and then `watch` in a thread. The copy is kept in `directory`."""

    def __init__(self, token_file: Path | None, directory: Path, report: Callable[[str], None]) -> None:
        self._given = trust.current_https_options()["--ca"]
        self._token_file = token_file
        self._directory = directory
        self._report = report
        self._used: Path | None = None

    def resume(self) -> None:
        if (text := self._read_given()) and path_exists(copy := self._name_copy(text)):
            trust.replace_ca_option(copy)
            self._used = copy

    def watch(self, connection: ClusterConnection) -> None:
        while self._given:
            with suppress(KingbusError, OSError):
                if (text := self._read_given()) and self._name_copy(text) != self._used:
                    self._narrow(connection, text)
            time.sleep(_CHECK_SECONDS)

    def _read_given(self) -> str:
        """Return the text of the --ca file, or "" unless the guard's files bridge a change of secrets."""
        has_revision = read_login_file(self._token_file).revision
        return trust.read_ca_certificates(self._given) if self._given and has_revision else ""

    def _name_copy(self, text: str) -> Path:
        return self._directory / f"ca-{sha256(text.encode()).hexdigest()[:16]}.pem"

    def _narrow(self, connection: ClusterConnection, text: str) -> None:
        from kingbus.base.security.authority import drop_former_authorities

        present = connection.api.get_authority(seconds=MEMBER_REQUEST_SECONDS_MAX)["fingerprint"]
        kept = drop_former_authorities(text, present)
        # With nothing to drop, `setup install` has not written the new file yet.
        if 0 < kept.count("BEGIN") < text.count("BEGIN"):
            replace_file_atomically(self._name_copy(text), kept.encode(), mode=0o600)
            self.resume()
            connection.reconnect()
            self._report("the cluster has its new key, so the former one is no longer trusted")
