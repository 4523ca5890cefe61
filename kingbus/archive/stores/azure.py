"""Stores an archive in Azure Blob Storage, as block blobs. Every call blocks. `AzureClientProvider` creates the SDK's
client for the container, with its time limits and its login.

This module relies on the following behaviour of the service:

* An upload has no id. All writers of a blob share its uncommitted blocks, and a block replaces one with the same id. A
  block's id is therefore made of its number and its content. All ids of a blob must have the same length.
* A commit discards the other uncommitted blocks. Those that nobody commits are discarded after a week.
* If-None-Match is not the only check that a write to an existing blob can fail, so that other errors may mean a
  conflict too.
* An account with a hierarchical namespace lists its directories as blobs, and sorts `/` before all other characters.
"""

import hashlib
import logging
import os
import re
import threading
from collections.abc import Callable, Collection
from copy import copy
from dataclasses import dataclass
from datetime import UTC, datetime
from io import BytesIO
from pathlib import Path
from typing import Any, Final

from azure.core import MatchConditions
from azure.core.credentials import AccessToken, AzureNamedKeyCredential, AzureSasCredential, TokenCredential
from azure.core.exceptions import AzureError, HttpResponseError, ServiceRequestError, ServiceResponseError
from azure.core.pipeline.transport import RequestsTransport
from azure.identity import ManagedIdentityCredential, WorkloadIdentityCredential
from azure.storage.blob import BlobBlock, BlobClient, BlobProperties, ContainerClient, LinearRetry

from kingbus.archive.errors import CERTIFICATE_HINT, ArchiveObjectConflictError, ArchiveStorageError
from kingbus.archive.store import CONNECT_SECONDS_MAX, READ_SECONDS_MAX, SDK_REQUEST_ATTEMPTS, UPLOAD_STALL_SECONDS_MAX
from kingbus.archive.stores.azure_login import Login, choose_login
from kingbus.archive.stores.private_authority import PrivateAuthorityAdapter
from kingbus.base.inputs.archive_locations import CREDENTIALS_FILE_BYTES_MAX
from kingbus.base.inputs.reasons import describe_connection_failure
from kingbus.base.inputs.text_files import TextFileError, read_normalized_text_file
from kingbus.base.log import get_logger

BLOCKS_MAX: Final = 50_000
"""Azure's limit for the number of blocks in a blob."""
LISTING_PAGE_BLOBS: Final = 1000
"""The size of a listing's page. The SDK needs several kilobytes for each blob of a page."""

_NOT_FOUND_CODES: Final = frozenset({"BlobNotFound"})
_EXISTS_CODES: Final = frozenset({"BlobAlreadyExists", "ConditionNotMet"})
_MAY_EXIST_CODES: Final = frozenset(
    {
        "BlobArchived",
        "BlobImmutableDueToLegalHold",
        "BlobImmutableDueToPolicy",
        "InvalidBlobOrBlock",
        "InvalidBlobType",
        "InvalidBlockList",
        "LeaseIdMissing",
        "UnauthorizedBlobOverwrite",
    }
)
"""The errors that a write may get because another writer has finished the blob."""

_THROTTLED: Final = ("the account is throttled", "lessen the account's other load, or give the archive its own account")
_ARCHIVED: Final = (
    "the blob is in the archive tier",
    "rehydrate it to the hot, cool or cold tier, and keep lifecycle rules from moving this prefix to the archive tier",
)
_NOT_LOGGED_IN: Final = (
    "the login was refused",
    "check that the key, SAS or identity is current and belongs to this account, and check this machine's clock",
)
_CAUSES_AND_HINTS: Final = {
    "ContainerNotFound": ("the container does not exist", "create it, or correct archive.to"),
    "BlobNotFound": ("the blob does not exist", ""),
    "ServerBusy": _THROTTLED,
    "BlobArchived": _ARCHIVED,
    "BlobBeingRehydrated": ("the blob is being rehydrated from the archive tier", "wait: that can take 15 hours"),
    "BlobImmutableDueToPolicy": (
        "a retention policy makes the blob immutable",
        "it can be deleted when its retention ends; keep the archive's files for longer than the policy does",
    ),
    "BlobImmutableDueToLegalHold": ("the blob is under a legal hold", "it can be deleted when the hold is cleared"),
    "LeaseIdMissing": ("another program has a lease on the blob", "break the lease"),
    "InvalidBlockList": ("blocks of the upload were discarded, and the next attempt sends them again", ""),
    "InvalidBlobOrBlock": (
        "another program has left uncommitted blocks under this name",
        "upload an empty blob with this name and delete it, which discards them",
    ),
    "AuthenticationFailed": _NOT_LOGGED_IN,
    "InvalidAuthenticationInfo": _NOT_LOGGED_IN,
    "AuthorizationFailure": (
        "the account refuses this node",
        "check the key or SAS, and let this node's network through the account's firewall",
    ),
    "KeyBasedAuthenticationNotPermitted": (
        "the account allows no login by its keys",
        "use this node's identity or a user delegation SAS",
    ),
}

RETRY_PAUSE_SECONDS: Final = 1
"""The pause before a request is repeated. The SDK's default is 15 seconds. It does not heed Retry-After."""
_SINGLE_REQUEST_BYTES_MAX: Final = 5000 << 20
"""Azure's limit for Put Blob. Above its own limit, the SDK would send blocks whose ids are the same for all writers."""
_SIGNATURE_PATTERN: Final = re.compile(r"\bsig=[^&\s'\"]*")

_log = get_logger("archive")


class _RefusedError(ArchiveStorageError):
    """The service answered with an error, which has this `code`."""

    def __init__(self, message: str, code: str, *, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.code = code


class AzureStore:
    """Stores the binlog archive in the container `bucket`. `azure_login` says how the account is found."""

    def __init__(
        self, *, bucket: str, prefix: str, endpoint: str, credentials_file: Path | None = None, ca: Path | None = None
    ) -> None:
        self._container = bucket
        self._prefix = f"{prefix.strip('/')}/" if prefix.strip("/") else ""
        self._connection = AzureClientProvider(bucket, endpoint, credentials_file, ca)

    @property
    def display_location(self) -> str:
        return f"azure://{self._container}/{self._prefix}"

    def size(self, key: str) -> int | None:
        found = self._request_unless(_NOT_FOUND_CODES, "HEAD", key, lambda blob: blob.get_blob_properties())
        return None if found is None or _is_directory(found) else found.size

    def get(self, key: str, start: int, size_max: int) -> bytes:
        def read(blob: BlobClient) -> bytes:
            return blob.download_blob(start, size_max, validate_content=True).readall()

        return (self._request_unless({"InvalidRange"}, "GET", key, read) or b"") if size_max else b""

    def put(self, key: str, data: bytes) -> None:
        self._write("PUT", key, lambda blob: blob.upload_blob(data, overwrite=False, validate_content=True))

    def names(self, prefix: str, after: str = "") -> list[str]:
        # Start before the first character whose order depends on the kind of account.
        start = re.split(r"[\x00-/]", after[len(prefix) :])[0] if after.startswith(prefix) else ""

        def list_keys(container: ContainerClient) -> list[str]:
            blobs = container.list_blobs(
                self._prefix + prefix or None,
                include=["metadata"],
                results_per_page=LISTING_PAGE_BLOBS,
                start_from=self._prefix + prefix + start if start else None,
            )
            return [each.name.removeprefix(self._prefix) for each in blobs if not _is_directory(each)]

        return sorted(key for key in self._request("LIST", prefix, list_keys) if key > after)

    def delete(self, key: str) -> None:
        def delete_blob(blob: BlobClient) -> None:
            try:
                blob.delete_blob()
            except HttpResponseError as error:
                # Name snapshots only if there are some, because not every kind of account knows them.
                if _error_code(error) != "SnapshotsPresent":
                    raise
                blob.delete_blob(delete_snapshots="include")

        self._request_unless(_NOT_FOUND_CODES, "DELETE", key, delete_blob)

    def start_upload(self, key: str) -> AzureUpload:
        lists = self._request_unless(
            _NOT_FOUND_CODES | _MAY_EXIST_CODES, "upload", key, lambda blob: blob.get_block_list("uncommitted")
        )
        return AzureUpload(self, key, {each.id for each in lists[1]} if lists else set())

    def abort_stale_uploads(self, prefix: str, older_than_seconds: float) -> int:  # noqa: ARG002 - the interface
        """Return 0. Azure discards uncommitted blocks by itself, and has no request that removes only them."""
        return 0

    def send_block(self, key: str, block_id: str, data: bytes) -> None:
        """Send one block for `AzureUpload`. Raises ConflictError if that fails because the blob exists."""
        self._write("upload", key, lambda blob: blob.stage_block(block_id, data, validate_content=True))

    def commit_blocks(self, key: str, block_ids: list[str]) -> None:
        """Create the blob from these blocks for `AzureUpload`."""
        blocks = [BlobBlock(each) for each in block_ids]
        self._write(
            "upload", key, lambda blob: blob.commit_block_list(blocks, match_condition=MatchConditions.IfMissing)
        )

    def _write(self, what: str, key: str, call: Callable[[BlobClient], object]) -> None:
        """Make a request that writes, and raise ConflictError if it fails because the blob exists.

        That includes a retry whose first attempt succeeded: callers compare the content after every conflict.
        """
        try:
            self._request_unless((), what, key, call)
        except _RefusedError as error:
            if error.code in _EXISTS_CODES or (error.code in _MAY_EXIST_CODES and self.size(key) is not None):
                raise ArchiveObjectConflictError(f"{self.display_location}{key} exists already") from None
            raise

    def _request_unless[T](
        self, codes: Collection[str], what: str, key: str, call: Callable[[BlobClient], T]
    ) -> T | None:
        """Make a request about one blob. Return None if the service answers with one of these error codes."""
        try:
            return self._request(what, key, lambda container: call(container.get_blob_client(self._prefix + key)))
        except _RefusedError as error:
            if error.code not in codes:
                raise
            return None

    def _request[T](self, what: str, key: str, call: Callable[[ContainerClient], T]) -> T:
        place, login = f"{what} {self.display_location}{key}", None
        try:
            container, login = self._connection.client()
            result = call(container)
        except ArchiveStorageError as error:
            failure = ArchiveStorageError(f"{place}: {error}", hint=error.hint)
        # The SDK meets an answer that is not Azure's, such as a proxy's page, with any of the last four.
        except (AzureError, OSError, ValueError, AttributeError, LookupError, TypeError) as error:
            failure = _translate(place, error, login)
        else:
            self._connection.note_success(login)
            return result
        # Raise outside the handler. Even `from None` would keep the SDK's error, with a SAS in its URL, as the context.
        try:
            raise failure
        finally:
            # The traceback refers to this frame, and the cycle would keep the request's data in memory.
            del failure


class AzureUpload:
    """Uploads one large archive object in blocks. Blocks that Azure already has are not sent again."""

    def __init__(self, store: AzureStore, key: str, uncommitted: set[str]) -> None:
        self._store = store
        self._key = key
        self._uncommitted = uncommitted
        self._block_ids: list[str] = []
        self._conflict = ""

    def put(self, data: bytes) -> bool:
        if len(self._block_ids) >= BLOCKS_MAX:
            raise ArchiveStorageError(f"{self._store.display_location}{self._key}: more than {BLOCKS_MAX} parts")
        if not data or self._conflict:
            # Azure refuses an empty block.
            return not self._conflict
        # An id has at most 64 bytes.
        block_id = f"{len(self._block_ids):05}-{hashlib.sha256(data).hexdigest()[:54]}"
        is_missing = block_id not in self._uncommitted
        if is_missing:
            try:
                self._store.send_block(self._key, block_id, data)
            except ArchiveObjectConflictError as error:
                # Callers expect a conflict from `finish`, when they know the checksum to compare.
                self._conflict = str(error)
                return False
        self._block_ids.append(block_id)
        return is_missing

    def finish(self) -> None:
        if self._conflict:
            raise ArchiveObjectConflictError(self._conflict)
        self._store.commit_blocks(self._key, self._block_ids)


def _is_directory(blob: BlobProperties) -> bool:
    return any(name.lower() == "hdi_isfolder" and value == "true" for name, value in (blob.metadata or {}).items())


def _error_code(error: HttpResponseError) -> str:
    headers = getattr(error.response, "headers", {})
    code = headers.get("x-ms-error-code") or getattr(error, "error_code", None) or ""
    return str(getattr(code, "value", code))


def _translate(place: str, error: Exception, login: Login | None) -> ArchiveStorageError:
    if isinstance(error, ServiceRequestError | ServiceResponseError):
        reason = describe_connection_failure(error.inner_exception or error)
        hint = CERTIFICATE_HINT
        return ArchiveStorageError(f"{place}: {reason}", hint=hint if "certificate" in reason else "")
    if isinstance(error, HttpResponseError) and login and (status := error.status_code or 0) >= 300:
        # Leave out the service's own text, which may quote the request and its signature.
        code = _error_code(error)
        cause, hint = _explain_refusal(status, code, login)
        return _RefusedError(hide_signature(f"{place}: {cause} ({f'{status} {code}'.strip()})"), code, hint=hint)
    text = str(error).partition("\n")[0]
    return ArchiveStorageError(hide_signature(f"{place}: {type(error).__name__}: {text}"))


def _explain_refusal(status: int, code: str, login: Login) -> tuple[str, str]:
    """Return the cause of an error of the service, and a hint."""
    if status == 403 and (expiry := login.sas_expiry) and expiry <= datetime.now(UTC):
        return (
            f"the SAS expired at {expiry:%Y-%m-%d %H:%M:%S} UTC",
            "write a new SAS into archive.credentials-file; a new one in a variable takes a restart",
        )
    if code in ("AuthorizationPermissionMismatch", "AuthorizationResourceTypeMismatch"):
        if login.sas:
            return "the SAS does not permit this", "use a SAS for the container with the permissions rwdl"
        return (
            "this node's identity lacks a role",
            "give it the role Storage Blob Data Contributor on the container, which takes some minutes to apply",
        )
    return _CAUSES_AND_HINTS.get(code) or (_THROTTLED if status == 429 else ("the store refused the request", ""))


@dataclass(eq=False, repr=False)
class AzureClientProvider:
    """Provides the SDK's client for one container. Callers must not keep it, because a renewed login replaces it.

    The credentials file is small, and is read for each request. `ca` is a PEM file with the only authorities to trust
    for the store; it does not apply to the service that an identity gets its tokens from.
    """

    container: str
    endpoint: str
    credentials_file: Path | None
    ca: Path | None

    def __post_init__(self) -> None:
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
        if self.credentials_file is not None:
            try:
                text = read_normalized_text_file(self.credentials_file, CREDENTIALS_FILE_BYTES_MAX)
            except TextFileError as error:
                raise ArchiveStorageError(f"archive.credentials-file cannot be read: {error}") from None
        login = choose_login(self.endpoint, text, os.environ)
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
            connection_verify=True if self.ca is None else str(self.ca),
            connection_data_block_size=1 << 18,
        )
        if self.ca is not None:
            transport.open()
            retries = transport.session.get_adapter("https://").max_retries
            transport.session.mount("https://", PrivateAuthorityAdapter(max_retries=retries))
        return ContainerClient(
            login.url,
            self.container,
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
