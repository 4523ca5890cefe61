"""Finds the credentials for Google Cloud Storage, and keeps their access token fresh.

The SDK's error messages may quote a file of credentials or a token, so none of them is passed on.
"""

import logging
import math
import os
import threading
import time
import warnings
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NoReturn
from urllib.parse import urlsplit

import google.auth
from google.auth.credentials import with_scopes_if_required
from google.auth.exceptions import DefaultCredentialsError, GoogleAuthError, TransportError
from google.auth.transport.requests import Request

from kingbus.archive.errors import ArchiveStorageError
from kingbus.archive.store import CONNECT_SECONDS_MAX, READ_SECONDS_MAX, REREAD_SECONDS
from kingbus.base.files import regular_file_exists
from kingbus.base.inputs.archive_locations import find_gcs_emulator
from kingbus.base.inputs.reasons import describe_connection_failure
from kingbus.base.log import get_logger
from kingbus.base.security.reloaded_files import file_change_stamp

_SCOPES: Final = ("https://www.googleapis.com/auth/devstorage.read_write",)
_SDK_ERRORS: Final = (GoogleAuthError, OSError, ValueError, TypeError, LookupError, AttributeError)
"""What the SDK raises for a file or a reply that does not have the expected form."""

_log = get_logger("archive")
# At lower levels, the SDK logs the requests for tokens, and warns at every search for credentials.
logging.getLogger("google.auth").setLevel(logging.ERROR)


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """Which server to ask, and how to log in. Without a `file`, a login uses the machine's identity."""

    endpoint: str
    logs_in: bool
    file: Path | None = None


def choose_access(endpoint: str, credentials_file: Path | None, environment: Mapping[str, str]) -> Access:
    """Choose the server and the login. An emulator or an http:// server gets a token only from `credentials_file`."""
    emulator = find_gcs_emulator(endpoint, environment)
    endpoint = (emulator or endpoint).rstrip("/")
    if credentials_file is not None:
        return Access(endpoint=endpoint, logs_in=True, file=credentials_file)
    if emulator or endpoint.lower().startswith("http://"):
        return Access(endpoint=endpoint, logs_in=False)
    named = environment.get("GOOGLE_APPLICATION_CREDENTIALS")
    return Access(endpoint=endpoint, logs_in=True, file=Path(named) if named else None)


class GcsLogin:
    """The login of one store, which all threads share.

    The credentials come from `file`, else from the file of `gcloud auth application-default login`, else from the
    metadata server. A file is read again when it changes, and a search that failed is repeated by the next request.
    """

    def __init__(self, file: Path | None) -> None:
        self._file = file
        self._lock = threading.Lock()
        self._credentials: Any = None
        self._version: tuple[int, ...] | None = None
        self._reread_at = math.inf

    def headers(self) -> dict[str, str]:
        """Return the headers that authorize a request. Raises ArchiveStorageError."""
        request = _LoginRequest()
        if not self._lock.acquire(timeout=READ_SECONDS_MAX):
            raise ArchiveStorageError("cannot log in: no answer in time from the server")
        try:
            self._renew_credentials(request)
            if not self._credentials.valid:
                self._credentials.refresh(request)
            headers: dict[str, str] = {}
            self._credentials.apply(headers)
        except _SDK_ERRORS as error:
            failure = _login_error(error, request)
        else:
            return headers
        finally:
            self._lock.release()
        raise failure

    def forget_token(self) -> None:
        """Have the next request fetch a new token, because the store has refused this one."""
        if self._lock.acquire(blocking=False):
            if self._credentials is not None:
                self._credentials.token = None
            self._lock.release()

    def _renew_credentials(self, request: _LoginRequest) -> None:
        file = self._file or _gcloud_file()
        if file is None:
            if self._credentials is None:
                self._credentials, _ = google.auth.default(scopes=_SCOPES, request=request)
            return
        version = file_change_stamp(file)
        if self._credentials is not None and version == self._version and time.monotonic() < self._reread_at:
            return
        try:
            self._credentials, self._reread_at = _read_credentials(file, request), math.inf
        except ArchiveStorageError as error:
            if self._credentials is None:
                raise
            # The file may be only half written, and the former credentials may still be valid.
            _log.warning("the changed credentials file cannot be used: keeping the former login", error=str(error))
            self._reread_at = time.monotonic() + REREAD_SECONDS
        self._version = version


class _LoginRequest(Request):
    """Sends the requests of one login. They share one deadline, so that the SDK's retries cannot prolong the login."""

    def __init__(self) -> None:
        super().__init__()
        self._deadline = time.monotonic() + READ_SECONDS_MAX
        self.last_failure = ""

    def __call__(
        self, url: str, method: str = "GET", body: Any = None, headers: Any = None, timeout: Any = None, **options: Any
    ) -> Any:
        left = self._deadline - time.monotonic()
        if left <= 0:
            raise TimeoutError
        left = min(left, timeout or left)
        send: Any = super().__call__
        host = urlsplit(url).hostname
        try:
            reply = send(url, method, body, headers, (min(CONNECT_SECONDS_MAX, left), left), **options)
        except TransportError as error:
            self.last_failure = f"{host}: {describe_connection_failure(error)}"
            raise
        self.last_failure = f"{host} answered with status {reply.status}" if reply.status >= 400 else ""
        return reply


def _gcloud_file() -> Path | None:
    """Find gcloud's file here, because the SDK's own search would run `gcloud` without a time limit."""
    # A service's user may have no home directory, or none that it can read.
    with suppress(OSError, RuntimeError):
        directory = os.environ.get("CLOUDSDK_CONFIG") or Path.home() / ".config/gcloud"
        if regular_file_exists(file := Path(directory, "application_default_credentials.json")):
            return file
    return None


def check_credentials_file(file: Path) -> None:
    """Load a file as a login would, but contact no host. Raises ArchiveStorageError."""
    with suppress(_HostNeededError):
        _read_credentials(file, _refuse_request)


class _HostNeededError(Exception):
    """Only a host could tell more about the credentials."""


def _refuse_request(*_: object, **__: object) -> NoReturn:
    raise _HostNeededError


def _read_credentials(file: Path, request: Callable[..., Any]) -> Any:
    load: Any = google.auth.load_credentials_from_file
    add_scopes: Any = with_scopes_if_required
    try:
        file.open("rb").close()
        with warnings.catch_warnings():
            # The SDK warns against files from untrusted sources, but this one is the operator's.
            warnings.simplefilter("ignore", DeprecationWarning)
            # Given the scopes here, the SDK would look up a federated identity's project, which needs a permission.
            credentials, _ = load(str(file), request=request)
        return add_scopes(credentials, _SCOPES)
    except _SDK_ERRORS as error:
        reason = error.strerror if isinstance(error, OSError) else "it holds no valid Google credentials"
    raise ArchiveStorageError(
        f"cannot use {file}: {reason}",
        hint="archive.credentials-file or GOOGLE_APPLICATION_CREDENTIALS must name a JSON file that this node can "
        "read, such as a service account's key",
    )


def _login_error(error: Exception, request: _LoginRequest) -> ArchiveStorageError:
    if isinstance(error, DefaultCredentialsError):
        return ArchiveStorageError(
            "no credentials",
            hint="set archive.credentials-file, or give this machine or pod a service account with access to the "
            "bucket",
        )
    reason = request.last_failure or f"the credentials gave no token ({type(error).__name__})"
    for reply in error.args:
        if isinstance(reply, dict) and "error" in reply:
            return ArchiveStorageError(
                f"cannot log in: {reason}: {reply['error']} {reply.get('error_description', '')}".rstrip(),
                hint="check that the service account and its key still exist, and check this machine's clock",
            )
    return ArchiveStorageError(f"cannot log in: {reason}")
