"""Sends the requests to Google Cloud Storage, with the login and the time limits, and explains refusals.

The address of an upload session lets anybody write the object, so it stays out of messages and logs.
"""

import logging
import re
from pathlib import Path
from typing import Any, Final

import requests
from google.auth.credentials import AnonymousCredentials
from google.cloud.storage import Client
from requests.adapters import HTTPAdapter

from kingbus.archive.stores.gcs_login import Access, GcsLogin
from kingbus.archive.stores.private_authority import PrivateAuthorityAdapter
from kingbus.archive.stores.time_limits import CONNECT_SECONDS_MAX, READ_SECONDS_MAX, UPLOAD_STALL_SECONDS_MAX

_IDLE_CONNECTIONS_MAX: Final = 32
_MESSAGE_LENGTH_MAX: Final = 500
_UPLOAD_ID_PATTERN: Final = re.compile(r"(?<=upload_id=)[^&\s\"']+")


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
