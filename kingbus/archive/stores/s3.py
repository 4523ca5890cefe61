"""Stores an archive in an S3-compatible object store.

This module interprets the store's errors, retries the requests that callers do not retry, and resumes interrupted
uploads. It sets the timeouts of the AWS SDK's clients and their few retries, and decides where the credentials come
from. Every call blocks.

Amazon documents the following behaviour, from which other stores may differ:

* Object Lock requires Content-MD5 for every object and part; every store supports that header.
* An ETag is the part's MD5 only without SSE-KMS. Otherwise a part counts as changed and is sent
  again.
* Without the s3:ListBucket permission, a missing object gives status 403 instead of 404.
* Status 412 means that the object exists. Status 409 means that another client is writing the
  object, and the upload is then repeated.
"""

import hashlib
import math
import threading
import time
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any, Final

import boto3
import botocore.session
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError, HTTPClientError, NoCredentialsError
from botocore.exceptions import ConnectionError as NoConnectionError

from kingbus.archive.errors import CERTIFICATE_HINT, ArchiveObjectConflictError, ArchiveStorageError
from kingbus.archive.store import (
    CONNECT_SECONDS_MAX,
    READ_SECONDS_MAX,
    REREAD_SECONDS,
    SDK_REQUEST_ATTEMPTS,
    UPLOAD_STALL_SECONDS_MAX,
)
from kingbus.base.inputs.reasons import describe_connection_failure
from kingbus.base.log import get_logger
from kingbus.base.security.aws_files import stat_aws_config_files
from kingbus.base.security.secrets import Secret

READ_ATTEMPTS_MAX: Final = 3
"""The maximum number of S3 GET requests for one byte range of an object. After an interrupted response, the next
request asks for the remaining bytes.
"""
READ_RETRY_SECONDS_MAX: Final = READ_SECONDS_MAX
"""No further GET request for a range begins so long after the first."""
PUT_ATTEMPTS_MAX: Final = 4
"""The maximum number of attempts to write a small object while another client is writing it."""
PUT_PAUSE_SECONDS: Final = 0.25
MULTIPART_PARTS_MAX: Final = 10_000
"""S3's limit for the number of parts in a multipart upload."""

_NOT_FOUND_ERROR_CODES: Final = frozenset({"404", "NoSuchKey", "NotFound", "NoSuchUpload"})
_ACCESS_DENIED_ERROR_CODES: Final = frozenset({"403", "AccessDenied", "Forbidden"})
_OBJECT_EXISTS_ERROR_CODES: Final = frozenset({"412", "PreconditionFailed"})
_WRITE_CONFLICT_ERROR_CODES: Final = frozenset({"409", "ConditionalRequestConflict", "OperationAborted"})
_NOT_IMPLEMENTED_ERROR_CODES: Final = frozenset({"501", "NotImplemented"})
_INVALID_RANGE_ERROR_CODES: Final = frozenset({"416", "InvalidRange"})


_log = get_logger("archive")


class S3Store:
    """Stores the binlog archive in an S3 bucket. An empty `endpoint` means Amazon S3. Without an access key, boto3
    looks for credentials in its usual places.
    """

    def __init__(
        self,
        *,
        bucket: str,
        prefix: str,
        endpoint: str,
        region: str,
        access_key: Secret,
        secret_key: Secret,
        ca: Path | None = None,
    ) -> None:
        self._bucket = bucket
        self._prefix = f"{prefix.strip('/')}/" if prefix.strip("/") else ""
        self._unfinished: dict[str, _UnfinishedUpload] = {}
        """The unfinished S3 multipart uploads that this process began or resumed, by object key."""
        self._says_denied = True
        self._connection = S3ClientProvider(endpoint, region, access_key, secret_key, ca)
        if access_key:
            try:
                self._connection.client()
            except (BotoCoreError, ValueError) as error:
                # The SDK raises these errors for an invalid endpoint or invalid settings in the environment.
                raise ArchiveStorageError(f"s3://{bucket}: {error}") from None

    @property
    def display_location(self) -> str:
        return f"s3://{self._bucket}/{self._prefix}"

    @property
    def _client(self) -> Any:
        return self._connection.client()

    @property
    def _upload_client(self) -> Any:
        return self._connection.get_upload_client()

    def size(self, key: str) -> int | None:
        with self._translate_s3_errors("HEAD", key):
            try:
                return int(self._client.head_object(**self._bucket_and_key(key))["ContentLength"])
            except ClientError as error:
                if _s3_error_code(error) in _NOT_FOUND_ERROR_CODES:
                    return None
                if _s3_error_code(error) in _ACCESS_DENIED_ERROR_CODES and key not in self._list_keys(key):
                    return None
                raise

    def get(self, key: str, start: int, size_max: int) -> bytes:
        data, deadline = bytearray(), time.monotonic() + READ_RETRY_SECONDS_MAX
        with self._translate_s3_errors("GET", key):
            for left in reversed(range(READ_ATTEMPTS_MAX)):
                try:
                    self._read_remaining_range(key, start, size_max, data)
                    break
                except BotoCoreError, OSError, ValueError:
                    if not left or time.monotonic() > deadline:
                        raise
        return bytes(data)

    def _read_remaining_range(self, key: str, start: int, size_max: int, data: bytearray) -> None:
        """Download the part of an S3 object's byte range that `data` does not have yet, and append it to `data`. Raises
        an error if the response is incomplete.
        """
        at, size_left = start + len(data), size_max - len(data)
        try:
            reply = self._client.get_object(**self._bucket_and_key(key), Range=f"bytes={at}-{at + size_left - 1}")
        except ClientError as error:
            if _s3_error_code(error) in _INVALID_RANGE_ERROR_CODES:
                return
            raise
        with closing(reply["Body"]) as body:
            if at and not str(reply.get("ContentRange", "")).startswith(f"bytes {at}-"):
                raise ValueError("the store did not return the range that was asked for")
            expected = min(int(reply["ContentLength"]), size_left)
            end = len(data) + expected
            while len(data) < end and (more := body.read(end - len(data))):
                data += more
            if len(data) < end:
                raise ValueError(f"the S3 response was truncated: {end - len(data)} bytes are missing")

    def put(self, key: str, data: bytes) -> None:
        with self._translate_s3_errors("PUT", key):
            for left in reversed(range(PUT_ATTEMPTS_MAX)):
                try:
                    self._write_if_absent(
                        self._upload_client.put_object, key, Body=data, ContentMD5=_content_md5_header(data)
                    )
                    break
                except ClientError as error:
                    if not left or _s3_error_code(error) not in _WRITE_CONFLICT_ERROR_CODES:
                        raise
                    time.sleep(PUT_PAUSE_SECONDS)

    def names(self, prefix: str, after: str = "") -> list[str]:
        with self._translate_s3_errors("LIST", prefix):
            return self._list_keys(prefix, after)

    def _list_keys(self, prefix: str, after: str = "") -> list[str]:
        found: list[str] = []
        start = {"StartAfter": self._prefix + after} if after else {}
        pages = self._client.get_paginator("list_objects_v2")
        for page in pages.paginate(Bucket=self._bucket, Prefix=self._prefix + prefix, **start):
            found += [each["Key"] for each in page.get("Contents", ())]
        # Filter the keys by `after` here too, because some S3-compatible stores ignore the StartAfter parameter.
        return sorted(key for each in found if (key := each.removeprefix(self._prefix)) > after)

    def delete(self, key: str) -> None:
        with self._translate_s3_errors("DELETE", key):
            self._client.delete_object(**self._bucket_and_key(key))

    def start_upload(self, key: str) -> S3Upload:
        with self._translate_s3_errors("upload", key):
            known = self._unfinished.get(key) or self._find_unfinished_upload(key)
            if known is None:
                begun = self._client.create_multipart_upload(**self._bucket_and_key(key))
                known = _UnfinishedUpload(begun["UploadId"])
            self._unfinished[key] = known
            return S3Upload(self, key, known)

    def _find_unfinished_upload(self, key: str) -> _UnfinishedUpload | None:
        """Find the newest unfinished S3 multipart upload of this key, so that it can be resumed. An earlier process or
        another cluster member may have started the upload.
        """
        found = [each for each in self._list_multipart_uploads(key) if each["Key"] == self._prefix + key]
        found.sort(key=lambda each: str(each.get("Initiated", "")), reverse=True)
        for each in found:
            parts = self._list_uploaded_parts(key, each["UploadId"])
            if parts is not None:
                return _UnfinishedUpload(each["UploadId"], parts)
        return None

    def _list_multipart_uploads(self, prefix: str) -> list[dict[str, Any]]:
        """List the unfinished multipart uploads. If the store forbids listing them, log that once and return an empty
        list.
        """
        found: list[dict[str, Any]] = []
        try:
            pages = self._client.get_paginator("list_multipart_uploads")
            for page in pages.paginate(Bucket=self._bucket, Prefix=self._prefix + prefix):
                found += page.get("Uploads", ())
        except ClientError as error:
            if _s3_error_code(error) in _ACCESS_DENIED_ERROR_CODES:
                if self._says_denied:
                    _log.warning(
                        "unfinished uploads cannot be listed (s3:ListBucketMultipartUploads): "
                        "after a restart a file is sent from its beginning, and what is left of "
                        "the upload stays until a lifecycle rule removes it",
                        archive=self.display_location,
                    )
                self._says_denied = False
            elif _s3_error_code(error) not in _NOT_FOUND_ERROR_CODES | _NOT_IMPLEMENTED_ERROR_CODES:
                raise
        return found

    def _list_uploaded_parts(self, key: str, upload: str) -> dict[int, _UploadedPart] | None:
        """Return the uploaded parts of an S3 multipart upload, by part number. Return None if the upload no longer
        exists, or if the store does not allow listing its parts.
        """
        parts: dict[int, _UploadedPart] = {}
        try:
            pages = self._client.get_paginator("list_parts")
            for page in pages.paginate(**self._bucket_and_key(key), UploadId=upload):
                for each in page.get("Parts", ()):
                    tag = each["ETag"]
                    parts[each["PartNumber"]] = _UploadedPart(md5=tag.strip('"'), tag=tag)
        except ClientError as error:
            if (
                _s3_error_code(error)
                in _NOT_FOUND_ERROR_CODES | _NOT_IMPLEMENTED_ERROR_CODES | _ACCESS_DENIED_ERROR_CODES
            ):
                return None
            raise
        return parts

    def abort_stale_uploads(self, prefix: str, older_than_seconds: float) -> int:
        """Abort the unfinished S3 multipart uploads under `prefix` that began more than `older_than_seconds` ago, and
        return how many there were.
        """
        dropped = 0
        with self._translate_s3_errors("abort uploads in", prefix):
            oldest = time.time() - older_than_seconds
            for each in self._list_multipart_uploads(prefix):
                begun = each.get("Initiated")
                if isinstance(begun, datetime) and begun.timestamp() < oldest:
                    self._abort_multipart_upload(each["Key"].removeprefix(self._prefix), each["UploadId"])
                    dropped += 1
        return dropped

    def _abort_multipart_upload(self, key: str, upload: str) -> None:
        known = self._unfinished.get(key)
        if known is not None and known.upload_id == upload:
            del self._unfinished[key]
        try:
            self._client.abort_multipart_upload(**self._bucket_and_key(key), UploadId=upload)
        except ClientError as error:
            if _s3_error_code(error) not in _NOT_FOUND_ERROR_CODES | _ACCESS_DENIED_ERROR_CODES:
                raise

    def send_part(self, key: str, known: _UnfinishedUpload, number: int, data: bytes) -> str:
        """Send one part of an S3 multipart upload, and return the part's ETag."""
        with self._translate_s3_errors("upload", key):
            try:
                reply = self._upload_client.upload_part(
                    **self._bucket_and_key(key),
                    UploadId=known.upload_id,
                    PartNumber=number,
                    Body=data,
                    ContentMD5=_content_md5_header(data),
                )
            except ClientError as error:
                if _s3_error_code(error) in _NOT_FOUND_ERROR_CODES or number in known.parts:
                    # Start the multipart upload over: either the store has removed the upload, or the store refuses to
                    # overwrite a part that was already sent.
                    self._abort_upload_and_raise(key, known, error)
                raise
            return str(reply["ETag"])

    def complete_multipart_upload(self, key: str, known: _UnfinishedUpload, tags: list[str]) -> None:
        """Complete a multipart upload for `S3Upload`, from the parts with these ETags."""
        parts = [{"PartNumber": at, "ETag": tag} for at, tag in enumerate(tags, start=1)]
        with self._translate_s3_errors("upload", key):
            try:
                self._write_if_absent(
                    self._upload_client.complete_multipart_upload,
                    key,
                    UploadId=known.upload_id,
                    MultipartUpload={"Parts": parts},
                )
            except ArchiveObjectConflictError:
                self._abort_multipart_upload(key, known.upload_id)
                raise
            except ClientError as error:
                if _s3_error_code(error) in _NOT_FOUND_ERROR_CODES | _WRITE_CONFLICT_ERROR_CODES:
                    self._abort_upload_and_raise(key, known, error)
                raise
        self._unfinished.pop(key, None)

    def _abort_upload_and_raise(self, key: str, known: _UnfinishedUpload, error: ClientError) -> None:
        self._abort_multipart_upload(key, known.upload_id)
        raise ArchiveStorageError(
            f"{self.display_location}{key}: {_error_text(error)}; restarting the upload"
        ) from None

    def _bucket_and_key(self, key: str) -> dict[str, str]:
        return {"Bucket": self._bucket, "Key": self._prefix + key}

    def _write_if_absent(self, call: Callable[..., Any], key: str, **options: Any) -> None:
        """Write an object, or raise ConflictError if it exists. Existence is checked first, because not every store
        supports If-None-Match.
        """
        if self.size(key) is not None:
            raise ArchiveObjectConflictError(f"{self.display_location}{key} exists already")
        try:
            call(**self._bucket_and_key(key), **options, IfNoneMatch="*")
        except ClientError as error:
            if _s3_error_code(error) in _OBJECT_EXISTS_ERROR_CODES:
                raise ArchiveObjectConflictError(f"{self.display_location}{key} exists already") from None
            if _s3_error_code(error) not in _NOT_IMPLEMENTED_ERROR_CODES:
                raise
            call(**self._bucket_and_key(key), **options)

    @contextmanager
    def _translate_s3_errors(self, what: str, key: str) -> Iterator[None]:
        place = f"{what} {self.display_location}{key}"
        try:
            yield
        except NoCredentialsError:
            raise ArchiveStorageError(
                f"{place}: no credentials",
                hint="set archive.access-key-file and archive.secret-key-file, or give this "
                "node an IAM role with access to the bucket",
            ) from None
        except ClientError as error:
            raise ArchiveStorageError(f"{place}: {_error_text(error)}") from None
        except (NoConnectionError, HTTPClientError) as error:
            reason = describe_connection_failure(error)
            hint = CERTIFICATE_HINT
            raise ArchiveStorageError(f"{place}: {reason}", hint=hint if "certificate" in reason else "") from None
        except (BotoCoreError, OSError, ValueError) as error:
            raise ArchiveStorageError(f"{place}: {type(error).__name__}: {error}") from None
        except RuntimeError as error:
            # botocore raises a plain RuntimeError if credentials are already expired when it fetches them.
            hint = "renew the credentials where they come from, and check this machine's clock"
            raise ArchiveStorageError(f"{place}: {error}", hint=hint if "expired" in str(error) else "") from None


class S3Upload:
    """Uploads one large archive object as an S3 multipart upload. When an interrupted upload is resumed, parts that S3
    already has are not sent again.
    """

    def __init__(self, store: S3Store, key: str, known: _UnfinishedUpload) -> None:
        self._store = store
        self._key = key
        self._known = known
        self._tags: list[str] = []

    def put(self, data: bytes) -> bool:
        number = len(self._tags) + 1
        if number > MULTIPART_PARTS_MAX:
            raise ArchiveStorageError(
                f"{self._store.display_location}{self._key}: more than {MULTIPART_PARTS_MAX} parts"
            )
        md5 = hashlib.md5(data, usedforsecurity=False).hexdigest()
        part = self._known.parts.get(number)
        is_there = part is not None and part.md5 == md5
        if part is None or not is_there:
            tag = self._store.send_part(self._key, self._known, number, data)
            part = self._known.parts[number] = _UploadedPart(md5=md5, tag=tag)
        self._tags.append(part.tag)
        return not is_there

    def finish(self) -> None:
        self._store.complete_multipart_upload(self._key, self._known, self._tags)


@dataclass(frozen=True, slots=True, kw_only=True)
class _UploadedPart:
    """One finished part of an S3 multipart upload, with its ETag (`tag`) and MD5. For a part that another process
    uploaded, `md5` is taken from the ETag.
    """

    md5: str
    tag: str


@dataclass(slots=True)
class _UnfinishedUpload:
    """An unfinished multipart upload: its upload id, and its parts by number."""

    upload_id: str
    parts: dict[int, _UploadedPart] = field(default_factory=dict)


def _content_md5_header(data: bytes) -> str:
    return b64encode(hashlib.md5(data, usedforsecurity=False).digest()).decode()


def _error_text(error: ClientError) -> str:
    details = error.response.get("Error", {})
    return f"{details.get('Code')} {details.get('Message', '')}"


def _s3_error_code(error: ClientError) -> str:
    code = error.response.get("Error", {}).get("Code")
    return str(code or error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", ""))


@dataclass(eq=False, repr=False)
class S3ClientProvider:
    """Provides the AWS SDK's clients for one store. An empty `endpoint` means Amazon S3.

    Without an access key, the SDK searches for credentials in the environment, in its own files, and in the role of a
    web identity, container or instance. The search is repeated until it succeeds. The SDK renews a role's credentials,
    but reads its files only once per session. A change of those files therefore starts a new session, and callers must
    not keep a client.

    Proxies and the addressing style also follow the SDK's settings. With an endpoint, the SDK puts the bucket name into
    the path, unless its settings say `virtual`.

    `ca` is a PEM file with the only authorities to trust. Without it, the SDK's settings decide, such as
    `AWS_CA_BUNDLE`.
    """

    endpoint: str
    region: str
    access_key: Secret
    secret_key: Secret
    ca: Path | None = None

    def __post_init__(self) -> None:
        self._lock = threading.Lock()
        self._session: Any = None
        self._loader: Any = None
        self._clients: dict[float, Any] = {}
        """The S3 clients of the current boto3 session, keyed by their connect timeout in seconds."""
        self._files_read: list[tuple[int, ...]] = []
        self._reread_at = math.inf

    def client(self) -> Any:
        """Return the boto3 S3 client for requests that upload no data, which has a short connect timeout. Raises
        BotoCoreError or ValueError.
        """
        return self._get_cached_client(CONNECT_SECONDS_MAX)

    def get_upload_client(self) -> Any:
        """Return the client for requests that upload data. Raises BotoCoreError or ValueError.

        urllib3 applies the connect timeout to sending as well. Uploads need a long timeout, while all other requests
        should quickly notice an unreachable store.
        """
        return self._get_cached_client(UPLOAD_STALL_SECONDS_MAX)

    def _get_cached_client(self, connect_seconds: float) -> Any:
        with self._lock:
            self._renew_session_if_config_changed()
            if connect_seconds not in self._clients:
                self._clients[connect_seconds] = self._new_client(connect_seconds)
            return self._clients[connect_seconds]

    def _renew_session_if_config_changed(self) -> None:
        """Create a boto3 session if there is none yet, or if the AWS credentials or config file has changed."""
        # Check the AWS credentials and config files for changes before boto3 reads them. If a file changes in between,
        # the next request then notices the change.
        files = [] if self.access_key else stat_aws_config_files()
        is_current = files == self._files_read and time.monotonic() < self._reread_at
        if self._session is not None and is_current:
            return
        try:
            self._session = self._new_session()
        except (BotoCoreError, OSError, ValueError) as error:
            if self._session is None:
                raise
            # Keep the previous boto3 session: the AWS credentials file may be only half written, and the old
            # credentials may still be valid.
            _log.warning(
                "the changed AWS credentials or config file cannot be used: keeping the former credentials",
                error=str(error),
            )
            self._reread_at = time.monotonic() + REREAD_SECONDS
        else:
            self._clients = {}
            self._reread_at = math.inf
        self._files_read = files

    def _new_session(self) -> Any:
        core = botocore.session.get_session()
        # Share botocore's data loader between sessions, because it caches the S3 API definition, which is large and
        # slow to parse.
        self._loader = self._loader or core.get_component("data_loader")
        core.register_component("data_loader", self._loader)
        session = boto3.session.Session(botocore_session=core, region_name=self.region)
        if not self.access_key and session.get_credentials() is None:
            raise NoCredentialsError
        return session

    def _new_client(self, connect_seconds: float) -> Any:
        keys: dict[str, str] = {}
        if self.access_key:
            keys = {"aws_access_key_id": self.access_key.reveal(), "aws_secret_access_key": self.secret_key.reveal()}
        return self._session.client(
            "s3",
            endpoint_url=self.endpoint or None,
            verify=None if self.ca is None else str(self.ca),
            **keys,
            config=Config(
                connect_timeout=connect_seconds,
                read_timeout=READ_SECONDS_MAX,
                retries={"total_max_attempts": SDK_REQUEST_ATTEMPTS, "mode": "standard"},
                # Use the AWS SDK's newer checksum headers only where required, because S3-compatible stores other than
                # Amazon's rarely support them.
                request_checksum_calculation="when_required",
                response_checksum_validation="when_required",
            ),
        )
