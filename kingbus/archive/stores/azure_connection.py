"""Creates the Azure SDK's client for a container, with its time limits and its login.

This module must not depend on what is requested from the store.
"""

import logging
import os
import re
import threading
from copy import copy
from io import BytesIO
from pathlib import Path
from typing import Any, Final

from azure.core.credentials import AccessToken, AzureNamedKeyCredential, AzureSasCredential, TokenCredential
from azure.core.exceptions import AzureError, ServiceResponseError
from azure.core.pipeline.transport import RequestsTransport
from azure.identity import ManagedIdentityCredential, WorkloadIdentityCredential
from azure.storage.blob import ContainerClient, LinearRetry

from kingbus.archive.errors import ArchiveStorageError
from kingbus.archive.stores.azure_login import Login, choose_login
from kingbus.archive.stores.private_authority import PrivateAuthorityAdapter
from kingbus.archive.stores.time_limits import (
    CONNECT_SECONDS_MAX,
    READ_SECONDS_MAX,
    SDK_REQUEST_ATTEMPTS,
    UPLOAD_STALL_SECONDS_MAX,
)
from kingbus.base.inputs.archive_locations import CREDENTIALS_FILE_BYTES_MAX
from kingbus.base.inputs.text_files import TextFileError, read_normalized_text_file
from kingbus.base.log import get_logger

RETRY_PAUSE_SECONDS: Final = 1
"""The pause before a request is repeated. The SDK's default is 15 seconds. It does not heed Retry-After."""
_SINGLE_REQUEST_BYTES_MAX: Final = 5000 << 20
"""Azure's limit for Put Blob. Above its own limit, the SDK would send blocks whose ids are the same for all writers."""
_SIGNATURE_PATTERN: Final = re.compile(r"\bsig=[^&\s'\"]*")

_log = get_logger("archive")


class AzureClientProvider:
    """Provides the SDK's client for one container. Callers must not keep it, because a renewed login replaces it.

    The credentials file is small, and is read for each request. `ca` is a PEM file with the only authorities to trust
    for the store; it does not apply to the service that an identity gets its tokens from.
    """

    def __init__(self, container: str, endpoint: str, credentials_file: Path | None, ca: Path | None) -> None:
        self._container = container
        self._endpoint = endpoint
        self._credentials_file = credentials_file
        self._ca = ca
        self._lock = threading.Lock()
        self._current: tuple[ContainerClient, Login] | None = None
        self._working_url = ""
        self._warned_of = ""
        _keep_secrets_out_of_logs()

    def client(self) -> tuple[ContainerClient, Login]:
        """Return the client and the login that it uses. Raises ArchiveStorageError or ValueError."""
        with self._lock:
            try:
                login = self._read_login()
            except ArchiveStorageError as error:
                if self._current is None:
                    raise
                # The file may be only half written, and the former login may still be valid.
                if self._warned_of != str(error):
                    _log.warning(
                        "the changed credentials file cannot be used: keeping the former credentials", error=str(error)
                    )
                self._warned_of = str(error)
                return self._current
            self._warned_of = ""
            if self._current is None or self._current[1] != login:
                self._current = self._new_client(login), login
            return self._current

    def note_success(self, login: Login) -> None:
        """Record that the account answered. From then on, a changed file cannot move the archive to another one."""
        self._working_url = login.url

    def _read_login(self) -> Login:
        text = None
        if self._credentials_file is not None:
            try:
                text = read_normalized_text_file(self._credentials_file, CREDENTIALS_FILE_BYTES_MAX)
            except TextFileError as error:
                raise ArchiveStorageError(f"archive.credentials-file cannot be read: {error}") from None
        login = choose_login(self._endpoint, text, os.environ)
        if self._working_url not in ("", login.url):
            raise ArchiveStorageError("archive.credentials-file names another account, which takes a restart")
        return login

    def _new_client(self, login: Login) -> ContainerClient:
        credential: AzureNamedKeyCredential | AzureSasCredential | _Identity
        if login.key:
            credential = AzureNamedKeyCredential(login.account, login.key)
        else:
            credential = AzureSasCredential(login.sas) if login.sas else _Identity()
        transport = _Transport(
            connection_timeout=CONNECT_SECONDS_MAX,
            read_timeout=READ_SECONDS_MAX,
            connection_verify=True if self._ca is None else str(self._ca),
            connection_data_block_size=1 << 18,
        )
        if self._ca is not None:
            transport.open()
            retries = transport.session.get_adapter("https://").max_retries
            transport.session.mount("https://", PrivateAuthorityAdapter(max_retries=retries))
        return ContainerClient(
            login.url,
            self._container,
            credential,
            transport=transport,
            retry_policy=LinearRetry(
                backoff=RETRY_PAUSE_SECONDS, random_jitter_range=0, retry_total=SDK_REQUEST_ATTEMPTS - 1
            ),
            permit_redirects=False,
            max_single_put_size=_SINGLE_REQUEST_BYTES_MAX,
        )


class _Transport(RequestsTransport):  # type: ignore[misc]  # the SDK exports it lazily, without its type
    """Sends the SDK's requests so that the time limits mean the same as for S3."""

    def send(self, request: Any, **options: Any) -> Any:
        with BytesIO(request.data if isinstance(request.data, bytes) else b"") as body:
            if isinstance(request.data, bytes) and request.data:
                # urllib3 applies the connect timeout to each write. Bytes are one write, but a file takes many, so that
                # the timeout limits a stall rather than the whole upload.
                request = copy(request)
                request.data = body
                options["connection_timeout"] = UPLOAD_STALL_SECONDS_MAX
            response = super().send(request, **options)
        # Read the body here. The SDK's downloader would repeat a stalled one three times, each with its own retries.
        try:
            response.body()
        except OSError as error:
            raise ServiceResponseError("the answer was cut short", error=error) from error
        return response


class _Identity:
    """The pod's workload identity if it has one, else the machine's managed identity.

    DefaultAzureCredential would also run developers' tools. The SDK's retries are off, because they last over a minute
    and heed any Retry-After.
    """

    def __init__(self) -> None:
        options: dict[str, Any] = {
            "connection_timeout": CONNECT_SECONDS_MAX,
            "read_timeout": READ_SECONDS_MAX,
            "retry_total": 0,
        }
        self._credential: TokenCredential
        if os.environ.get("AZURE_FEDERATED_TOKEN_FILE"):
            self._credential = WorkloadIdentityCredential(**options)
        else:
            self._credential = ManagedIdentityCredential(client_id=os.environ.get("AZURE_CLIENT_ID") or None, **options)

    def get_token(self, *scopes: str, **options: Any) -> AccessToken:
        try:
            return self._credential.get_token(*scopes, **options)
        except (AzureError, OSError, ValueError) as error:
            reason = str(error).partition("\n")[0]
        raise ArchiveStorageError(
            f"no credentials: this node's identity got no token: {reason}",
            hint="give this node a managed or workload identity, with its client id in AZURE_CLIENT_ID, or set "
            "archive.credentials-file",
        )


def hide_signature(text: str) -> str:
    """Remove the secret part of every SAS in the text."""
    return _SIGNATURE_PATTERN.sub("(signature hidden)", text)


def _hide_signature_in_record(record: logging.LogRecord) -> bool:
    message = record.getMessage()
    if (hidden := hide_signature(message)) != message:
        record.msg, record.args, record.exc_info = hidden, (), None
    return True


def _keep_secrets_out_of_logs() -> None:
    # The SDK logs every request, and warns of each failure that it also raises.
    for name in ("azure", "msal"):
        logging.getLogger(name).setLevel(logging.CRITICAL)
    # urllib3 logs whole URLs, some of them in warnings. A logger's filter does not apply to the loggers below it.
    for name in ("connection", "connectionpool", "poolmanager", "response", "util.retry"):
        logging.getLogger(f"urllib3.{name}").addFilter(_hide_signature_in_record)
