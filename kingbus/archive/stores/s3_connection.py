"""Creates the AWS SDK's clients for an S3-compatible store.

This module sets the clients' timeouts and their few retries (callers retry too), and decides where the credentials come
from. It must not depend on what is requested from the store.
"""

import math
import threading
import time
from pathlib import Path
from typing import Any

import boto3
import botocore.session
from botocore.config import Config
from botocore.exceptions import BotoCoreError, NoCredentialsError

from kingbus.archive.stores.time_limits import (
    CONNECT_SECONDS_MAX,
    READ_SECONDS_MAX,
    REREAD_SECONDS,
    SDK_REQUEST_ATTEMPTS,
    UPLOAD_STALL_SECONDS_MAX,
)
from kingbus.base.log import get_logger
from kingbus.base.security.aws_files import stat_aws_config_files
from kingbus.base.security.secrets import Secret

_log = get_logger("archive")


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

    def __init__(
        self, endpoint: str, region: str, access_key: Secret, secret_key: Secret, ca: Path | None = None
    ) -> None:
        self._ca = ca
        self._endpoint = endpoint
        self._region = region
        self._access_key = access_key
        self._secret_key = secret_key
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
        files = [] if self._access_key else stat_aws_config_files()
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
        session = boto3.session.Session(botocore_session=core, region_name=self._region)
        if not self._access_key and session.get_credentials() is None:
            raise NoCredentialsError
        return session

    def _new_client(self, connect_seconds: float) -> Any:
        keys: dict[str, str] = {}
        if self._access_key:
            keys = {"aws_access_key_id": self._access_key.reveal(), "aws_secret_access_key": self._secret_key.reveal()}
        return self._session.client(
            "s3",
            endpoint_url=self._endpoint or None,
            verify=None if self._ca is None else str(self._ca),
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
