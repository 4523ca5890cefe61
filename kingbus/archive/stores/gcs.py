"""Stores an archive in Google Cloud Storage.

Every call blocks. The SDK's retries are off, and `GcsStore.call` repeats a request as often as S3's SDK does.
`GcsSession` sends the requests, with the login and the time limits, and explains refusals. The address of an upload
session lets anybody write the object, so it stays out of messages and logs.

Google documents the following behaviour:

* Status 412 means either that the object exists, with ifGenerationMatch=0, or that an organization policy forbids the
  write.
* Status 404 means that either the object or the bucket is missing.
* Every chunk of a resumable upload but the last is a multiple of 256 KiB. The store may keep only the beginning of a
  chunk, and ignores bytes that it has already.
* Only a request that states the total size completes an upload. An unfinished upload cannot be listed, and expires
  after a week.
"""

import hashlib
import io
import logging
import os
import re
import time
from base64 import b64encode
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

import google_crc32c
import requests
import urllib3
from google.api_core.exceptions import GoogleAPIError
from google.auth.credentials import AnonymousCredentials
from google.cloud.storage import Client
from google.cloud.storage.exceptions import DataCorruption, InvalidResponse
from requests.adapters import HTTPAdapter

from kingbus.archive.errors import CERTIFICATE_HINT, ArchiveObjectConflictError, ArchiveStorageError
from kingbus.archive.store import CONNECT_SECONDS_MAX, READ_SECONDS_MAX, SDK_REQUEST_ATTEMPTS, UPLOAD_STALL_SECONDS_MAX
from kingbus.archive.stores.gcs_login import Access, GcsLogin, choose_access
from kingbus.archive.stores.private_authority import PrivateAuthorityAdapter
from kingbus.base.inputs.reasons import describe_connection_failure

CHUNK_UNIT_BYTES: Final = 256 << 10
KEYS_PER_PAGE: Final = 1000
RETRY_PAUSE_SECONDS: Final = 0.5

_CONTENT_TYPE: Final = "application/octet-stream"
_END_OF_OBJECT: Final = b""
"""Follows the digest of an upload's last part."""

_IDLE_CONNECTIONS_MAX: Final = 32
_MESSAGE_LENGTH_MAX: Final = 500
_UPLOAD_ID_PATTERN: Final = re.compile(r"(?<=upload_id=)[^&\s\"']+")


class GcsStore:
    """Stores the binlog archive in a bucket of Google Cloud Storage. An empty `endpoint` means Google's."""

    def __init__(
        self, *, bucket: str, prefix: str, endpoint: str, credentials_file: Path | None = None, ca: Path | None = None
    ) -> None:
        self._prefix = f"{prefix.strip('/')}/" if prefix.strip("/") else ""
        self._location = f"gs://{bucket}/{self._prefix}"
        access = choose_access(endpoint, credentials_file, os.environ)
        self.session = GcsSession(access, ca)
        try:
            self._bucket = new_client(access.endpoint, self.session).bucket(bucket)
        except ValueError as error:
            raise ArchiveStorageError(f"{self._location}: {error}") from None
        self.interrupted: dict[str, _Progress] = {}
        """The uploads of this process that failed and can be resumed, by key."""

    @property
    def display_location(self) -> str:
        return self._location

    def size(self, key: str) -> int | None:
        def request() -> int | None:
            found = self._find(key)
            return None if found is None else int(found.size)

        return self.call("GET", key, request)

    def get(self, key: str, start: int, size_max: int) -> bytes:
        data = io.BytesIO()

        def read_rest() -> None:
            if data.tell() >= size_max:
                return
            at, last = start + data.tell(), start + size_max - 1
            try:
                # The store has no checksum for a range. The archive's own formats have them.
                self.blob(key).download_to_file(data, start=at, end=last, raw_download=True, checksum=None, retry=None)
            except RefusedError as error:
                if error.status != 416:
                    self._require_missing_object(error)
                    raise

        self.call("GET", key, read_rest)
        return data.getvalue()[:size_max]

    def put(self, key: str, data: bytes) -> None:
        attempts = 0

        def write() -> bool:
            nonlocal attempts
            attempts += 1
            blob = self.blob(key)
            try:
                blob.upload_from_string(data, _CONTENT_TYPE, if_generation_match=0, checksum="crc32c", retry=None)
            except RefusedError as error:
                found = self.find_conflict(key, error)
                if found is None:
                    raise
                # The first attempt may have succeeded although its reply was lost.
                sent = len(data), _encode_crc(google_crc32c.value(data))
                return attempts > 1 and (found.size, found.crc32c) == sent
            return True

        if not self.call("PUT", key, write):
            raise ArchiveObjectConflictError(f"{self._location}{key} exists already")

    def names(self, prefix: str, after: str = "") -> list[str]:
        found: list[str] = []
        options = {"prefix": self._prefix + prefix, "start_offset": self._prefix + after if after else None}
        token = None
        while True:
            read_page = partial(self._list_page, **options, page_size=KEYS_PER_PAGE, page_token=token)
            keys, token = self.call("LIST", prefix, read_page)
            found += keys
            if not token:
                break
        # A listing includes its start offset.
        return sorted(key for key in found if key > after)

    def delete(self, key: str) -> None:
        def request() -> None:
            try:
                self.blob(key).delete(retry=None)
            except RefusedError as error:
                self._require_missing_object(error)

        self.call("DELETE", key, request)

    def start_upload(self, key: str) -> GcsUpload:
        return GcsUpload(self, key, self.interrupted.pop(key, _Progress()))

    def abort_stale_uploads(self, prefix: str, older_than_seconds: float) -> int:
        """Forget this process's old interrupted uploads. The store drops all unfinished uploads by itself."""
        oldest = time.monotonic() - older_than_seconds
        stale = [key for key, each in self.interrupted.copy().items() if key.startswith(prefix) and each.begun < oldest]
        return sum(self.interrupted.pop(key, None) is not None for key in stale)

    def blob(self, key: str) -> Any:
        return self._bucket.blob(self._prefix + key)

    def find_conflict(self, key: str, error: RefusedError) -> Any:
        """Return the existing object that a write was refused for, or None if the refusal has another cause."""
        return self._find(key) if error.status == 412 else None

    def call[Result](self, what: str, key: str, request: Callable[[], Result]) -> Result:
        """Run `request`, and repeat it after a transient failure. Raises ArchiveStorageError.

        The error is raised outside the handlers, so that its chain has no exception with an upload's address.
        """
        reason = hint = ""
        for attempt in range(SDK_REQUEST_ATTEMPTS):
            time.sleep(RETRY_PAUSE_SECONDS * attempt)
            try:
                return request()
            except RefusedError as error:
                reason, hint = error.explain()
                if not error.is_transient:
                    break
            except ArchiveStorageError as error:
                reason, hint = str(error), error.hint
                break
            except (ValueError, LookupError, TypeError, GoogleAPIError, InvalidResponse, DataCorruption) as error:
                reason, hint = f"the store's address or reply is not valid ({type(error).__name__})", ""
                break
            except (requests.RequestException, urllib3.exceptions.HTTPError) as error:
                reason, hint = describe_connection_failure(error), ""
                if isinstance(error, requests.exceptions.SSLError):
                    hint = CERTIFICATE_HINT
            except OSError as error:
                reason, hint = str(error), ""
                break
        raise ArchiveStorageError(f"{what} {self._location}{key}: {reason}", hint=hint)

    def _find(self, key: str) -> Any:
        """Return the object with its metadata, or None if it does not exist."""
        blob = self.blob(key)
        try:
            blob.reload(retry=None)
        except RefusedError as error:
            self._require_missing_object(error)
            return None
        return blob

    def _require_missing_object(self, error: RefusedError) -> None:
        """Raise an error unless `error` means that the bucket exists and the object does not."""
        if error.status != 404:
            raise error
        if error.text.startswith("No such object"):
            return
        self._list_page(prefix=self._prefix, max_results=1)

    def _list_page(self, **options: Any) -> tuple[list[str], str | None]:
        """Return the keys on one page of a listing, and the next page's token."""
        listing = self._bucket.list_blobs(**options, fields="items(name),nextPageToken", retry=None)
        try:
            page = next(listing.pages)
        except RefusedError as error:
            if error.status != 404:
                raise
            raise ArchiveStorageError(
                "the bucket does not exist", hint="create the bucket, or correct the archive's location"
            ) from None
        return [blob.name.removeprefix(self._prefix) for blob in page], listing.next_page_token


@dataclass(slots=True, repr=False)
class _Progress:
    """How far a resumable upload has come."""

    begun: float = field(default_factory=time.monotonic)
    address: str = ""
    """The session's address, which is a secret. It is empty until the first chunk is sent."""
    digests: list[bytes] = field(default_factory=list)
    """The digests of the parts so far, including a part whose request failed."""
    parts_done: int = 0
    stored: int = 0
    """How many bytes of the done parts the store has."""
    rest: bytes = b""
    """The other bytes of the done parts, which are too few for a chunk."""
    crc: int = 0
    is_too_late: bool = False
    """Whether the store has said that the object exists."""
    is_lost: bool = False
    """Whether the session cannot be continued."""


class GcsUpload:
    """Uploads one large object as a resumable upload, which only `finish` can complete.

    The SDK's BlobWriter is not used, because closing it completes the object with whatever has been written.
    """

    def __init__(self, store: GcsStore, key: str, progress: _Progress) -> None:
        self._store = store
        self._key = key
        self._progress = progress
        self._parts = 0

    def put(self, data: bytes) -> bool:
        self._note_part(hashlib.sha256(data).digest())
        progress = self._progress
        is_new = self._parts == progress.parts_done
        if is_new:
            unsent = memoryview(progress.rest + data)
            size = len(unsent) - len(unsent) % CHUNK_UNIT_BYTES
            if size:
                self._send(unsent[:size], is_last=False)
            progress.stored += size
            progress.rest = bytes(unsent[size:])
            progress.crc = google_crc32c.extend(progress.crc, data)
            progress.parts_done += 1
        self._parts += 1
        return is_new

    def finish(self) -> None:
        self._note_part(_END_OF_OBJECT)
        progress, store = self._progress, self._store
        created = self._send(memoryview(progress.rest), is_last=True)
        place = store.display_location + self._key
        if progress.is_too_late:
            raise ArchiveObjectConflictError(f"{place} exists already")
        crc = _encode_crc(progress.crc)
        if created.get("crc32c", crc) != crc:
            # Google refuses such an object, but another server may ignore the checksum in the request.
            blob = store.blob(self._key)
            store.call("DELETE", self._key, lambda: blob.delete(if_generation_match=created["generation"], retry=None))
            raise ArchiveStorageError(f"upload {place}: the stored object had a wrong checksum; restarting the upload")

    def _note_part(self, digest: bytes) -> None:
        """Record the next part. The store cannot replace bytes, so the part must be the one that was sent before."""
        if self._store.interrupted.get(self._key) is self._progress:
            self._store.interrupted.pop(self._key, None)
        digests = self._progress.digests
        if self._parts == len(digests):
            digests.append(digest)
        elif digests[self._parts] != digest:
            if self._parts:
                raise ArchiveStorageError(
                    f"upload {self._store.display_location}{self._key}: the interrupted upload had other data; "
                    "restarting the upload"
                )
            self._progress = _Progress(digests=[digest])

    def _send(self, chunk: memoryview, *, is_last: bool) -> dict[str, Any]:
        """Send the bytes that follow the stored ones. After the last chunk, return the new object's metadata."""
        progress = self._progress

        def request() -> dict[str, Any]:
            if progress.is_too_late:
                return {}
            try:
                if not progress.address:
                    progress.address = self._store.blob(self._key).create_resumable_upload_session(
                        _CONTENT_TYPE, if_generation_match=0, checksum=None, retry=None
                    )
                return self._send_until_stored(chunk, is_last=is_last)
            except RefusedError as error:
                progress.is_lost = not error.is_transient
                if self._store.find_conflict(self._key, error) is None:
                    raise
                # Callers expect the conflict from `finish`.
                progress.is_too_late = True
                return {}

        try:
            return self._store.call("upload", self._key, request)
        except ArchiveStorageError:
            if progress.address and not progress.is_lost:
                self._store.interrupted[self._key] = progress
            raise

    def _send_until_stored(self, chunk: memoryview, *, is_last: bool) -> dict[str, Any]:
        """Send the chunk from its beginning, also after a failure.

        Asking the store how much it has kept would save little, and makes fake-gcs-server complete the object.
        """
        progress = self._progress
        at, end = progress.stored, progress.stored + len(chunk)
        while True:
            span = f"{at}-{end - 1}" if at < end else "*"
            headers = {"Content-Range": f"bytes {span}/{end if is_last else '*'}", "Content-Type": _CONTENT_TYPE}
            if is_last:
                headers["X-Goog-Hash"] = f"crc32c={_encode_crc(progress.crc)}"
            body = chunk[at - progress.stored :] or None
            reply = self._store.session.request("PUT", progress.address, data=body, headers=headers)
            if reply.status_code != 308 and is_last:
                return dict(reply.json())
            kept = _bytes_kept(reply)
            # Continue at a multiple of the unit, so that the next chunk is a multiple too.
            kept -= kept % CHUNK_UNIT_BYTES
            if not at < kept <= end:
                progress.is_lost = True
                raise ArchiveStorageError("the store has not kept what was sent; restarting the upload")
            if kept == end and not is_last:
                return {}
            at = kept


def _bytes_kept(reply: requests.Response) -> int:
    """Return how many bytes of an unfinished upload the store has, from a header such as `Range: bytes=0-262143`."""
    with suppress(KeyError, ValueError):
        return int(reply.headers["Range"].removeprefix("bytes=0-")) + 1
    return 0


def _encode_crc(crc: int) -> str:
    return b64encode(crc.to_bytes(4, "big")).decode()


class RefusedError(Exception):
    """A reply with an error status. `reason` is the service's code, which the reply to a download lacks."""

    def __init__(self, status: int, reason: str, text: str) -> None:
        super().__init__(" ".join(filter(None, (str(status), reason, text))))
        self.status = status
        self.reason = reason
        self.text = text

    @property
    def is_transient(self) -> bool:
        return self.status in {401, 408, 429} or self.status >= 500

    def explain(self) -> tuple[str, str]:
        """Return the cause and a hint. The service's text decides where several causes share a code."""
        text = self.text.lower()
        if self.status in {429, 503}:
            return (
                f"the store is throttling requests or is unavailable ({self})",
                "if this lasts, check the project's quotas and the bucket's other clients",
            )
        if self.status == 400 and "requester pays" in text:
            return (
                f"the bucket has Requester Pays ({self})",
                "set GOOGLE_CLOUD_QUOTA_PROJECT to the project that pays, and grant serviceusage.services.use there",
            )
        if self.status == 401:
            return (
                f"the store requires a valid login ({self})",
                "check archive.credentials-file; without it, an emulator or an http:// endpoint gets no login",
            )
        if self.status != 403:
            return str(self), ""
        if self.reason == "objectUnderActiveHold" or re.search(r"under active \S+ hold", text):
            return (
                f"the object is under a hold ({self})",
                "release the hold, and switch off the bucket's default event-based hold",
            )
        if self.reason == "retentionPolicyNotMet" or "retention policy" in text:
            return (
                f"a retention policy protects the object ({self})",
                "keep files in the archive for longer than the bucket's retention period, or shorten that period",
            )
        if self.reason == "insufficientPermissions" or "scope(s)" in text:
            return (
                f"the login's access scope is too narrow ({self})",
                "give the VM the access scope storage-rw or cloud-platform",
            )
        if "storage.objects." in text:
            return f"a permission is missing ({self})", "grant the role roles/storage.objectUser on the bucket"
        return f"access is denied ({self})", ""


class GcsSession(requests.Session):
    """The HTTP session of one store, which all threads share. A reply with an error status raises RefusedError.

    `ca` is a PEM file with the only authorities to trust for the store. It does not apply to the login.
    """

    def __init__(self, access: Access, ca: Path | None) -> None:
        super().__init__()
        self._login = GcsLogin(access.file) if access.logs_in else None
        self._ca = ca
        # Without this, an entry in ~/.netrc would replace the token.
        self.auth = lambda request: request
        self.mount("http://", HTTPAdapter(pool_maxsize=_IDLE_CONNECTIONS_MAX))
        secure = HTTPAdapter if ca is None else PrivateAuthorityAdapter
        self.mount("https://", secure(pool_maxsize=_IDLE_CONNECTIONS_MAX))

    def request(self, method: Any, url: Any, *arguments: Any, **options: Any) -> requests.Response:
        login = self._login.headers() if self._login else {}
        headers = {**(options.get("headers") or {}), **login}
        # urllib3 applies the connect timeout to sending as well.
        connect_seconds = UPLOAD_STALL_SECONDS_MAX if options.get("data") else CONNECT_SECONDS_MAX
        options |= {"headers": headers, "timeout": (connect_seconds, READ_SECONDS_MAX), "allow_redirects": False}
        if self._ca is not None:
            options["verify"] = str(self._ca)
        reply = super().request(method, url, *arguments, **options)
        if reply.status_code >= 300 and reply.status_code != 308:
            if reply.status_code == 401 and self._login:
                self._login.forget_token()
            secrets = [*_UPLOAD_ID_PATTERN.findall(url), *login.get("authorization", "").split()[1:]]
            raise _read_refusal(reply, secrets)
        start = headers.get("range", "bytes=0-").removeprefix("bytes=").partition("-")[0]
        if start != "0" and not reply.headers.get("Content-Range", "").startswith(f"bytes {start}-"):
            reply.close()
            raise RefusedError(reply.status_code, "", "the store did not return the range that was asked for")
        return reply


def new_client(endpoint: str, session: GcsSession) -> Any:
    """Create the SDK's client. The session logs in, so the client needs neither credentials nor a project."""
    anonymous: Any = AnonymousCredentials
    options = {"api_endpoint": endpoint} if endpoint else None
    client = Client(project=None, credentials=anonymous(), _http=session, client_options=options)
    # To label its traces, the SDK would read the bucket's metadata in a thread of its own, with its own retries. That
    # needs storage.buckets.get, and the only public switch is a variable for the whole process.
    client._bucket_metadata_cache = None  # noqa: SLF001
    return client


def _read_refusal(reply: requests.Response, secrets: list[str]) -> RefusedError:
    reason, text = "", reply.text
    try:
        error = reply.json()["error"]
        text = str(error["message"])
        reason = str(error["errors"][0]["reason"])
    except ValueError, LookupError, TypeError:
        pass
    for secret in secrets:
        text = text.replace(secret, "***")
    return RefusedError(reply.status_code, reason, " ".join(text.split())[:_MESSAGE_LENGTH_MAX])


def _hide_upload_id(record: logging.LogRecord) -> bool:
    message, count = _UPLOAD_ID_PATTERN.subn("***", record.getMessage())
    if count:
        record.msg, record.args, record.exc_info = message, (), None
    return True


for _name in ("urllib3.connectionpool", "urllib3.connection"):
    logging.getLogger(_name).addFilter(_hide_upload_id)
