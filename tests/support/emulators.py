"""Real emulators of Azure Blob Storage and Google Cloud Storage, on loopback and with a bucket.

Their variables say how to log in, so that no SDK looks for the machine's identity. With `front`, clients reach an
emulator through that proxy, also by the addresses that the emulator itself hands out.
"""

import base64
import contextlib
import json
import socket
import subprocess
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from kingbus.archive.store import Store
from tests.support import installations, processes
from tests.support.proxy import Proxy
from tests.support.waiting import wait_for

BUCKET = "binlogs"
ACCOUNT = "archive"
ACCOUNT_KEY = base64.b64encode(b"archive-account-key-of-the-tests").decode()


@dataclass(frozen=True, slots=True, kw_only=True)
class Emulator:
    """One that runs."""

    scheme: str
    endpoint: str
    environment: dict[str, str]
    """The variables with which a node or a command logs in."""
    process: subprocess.Popen[bytes]
    log: Path
    bucket: str = BUCKET

    def url(self, prefix: str) -> str:
        """An archive's location in the bucket."""
        return f"{self.scheme}://{self.bucket}/{prefix}"

    def open_store(self, prefix: str) -> Store:
        """A new store of kingbus for that location. This process must have `environment`."""
        from kingbus.archive.stores.azure import AzureStore
        from kingbus.archive.stores.gcs import GcsStore

        kind = AzureStore if self.scheme == "azure" else GcsStore
        return kind(bucket=self.bucket, prefix=prefix, endpoint=self.endpoint)


@contextlib.contextmanager
def azurite(directory: Path, front: Proxy | None = None) -> Iterator[Emulator]:
    """Run Azurite with one account, whose name is the endpoint's path."""
    from azure.storage.blob import BlobServiceClient

    port, data, log = processes.free_port(), directory / "azurite", directory / "azurite.log"
    command = [
        *("env", f"AZURITE_ACCOUNTS={ACCOUNT}:{ACCOUNT_KEY}"),
        *installations.azurite(),
        *("--blobHost", "127.0.0.1", "--blobPort", str(port), "--location", str(data)),
        *("--skipApiVersionCheck", "--disableTelemetry"),
    ]
    data.mkdir(parents=True, exist_ok=True)
    endpoint = f"http://{_public_address(port, front)}/{ACCOUNT}"
    login = f"DefaultEndpointsProtocol=http;AccountName={ACCOUNT};AccountKey={ACCOUNT_KEY};BlobEndpoint={endpoint}"
    with _serving(command, port, log) as process:
        with BlobServiceClient.from_connection_string(login) as client:
            client.create_container(BUCKET)
        environment = {"AZURE_STORAGE_CONNECTION_STRING": login}
        yield Emulator(scheme="azure", endpoint=endpoint, environment=environment, process=process, log=log)


@contextlib.contextmanager
def fake_gcs(directory: Path, front: Proxy | None = None) -> Iterator[Emulator]:
    """Run fake-gcs-server, which keeps its objects in memory and checks no login."""
    port, log = processes.free_port(), directory / "fake-gcs.log"
    address = _public_address(port, front)
    endpoint = f"http://{address}"
    command = [
        installations.fake_gcs(),
        *("-scheme", "http", "-host", "127.0.0.1", "-port", str(port), "-backend", "memory"),
        *("-external-url", endpoint, "-public-host", address),
    ]
    directory.mkdir(parents=True, exist_ok=True)
    with _serving(command, port, log) as process:
        body, headers = json.dumps({"name": BUCKET}).encode(), {"Content-Type": "application/json"}
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        direct.open(urllib.request.Request(f"{endpoint}/storage/v1/b", body, headers), timeout=30).close()
        environment = {"STORAGE_EMULATOR_HOST": endpoint, "NO_GCE_CHECK": "true"}
        yield Emulator(scheme="gs", endpoint=endpoint, environment=environment, process=process, log=log)


BY_NAME = {"azure": azurite, "gcs": fake_gcs}


def _public_address(port: int, front: Proxy | None) -> str:
    if front is None:
        return f"127.0.0.1:{port}"
    front.aim("127.0.0.1", port)
    return f"{front.host}:{front.port}"


@contextlib.contextmanager
def _serving(command: list[str], port: int, log: Path) -> Iterator[subprocess.Popen[bytes]]:
    process = processes.start(command, log=log)
    try:
        wait_for(lambda: _answers(port), what="the emulator", seconds=90, explain=lambda: processes.tail(log))
        yield process
    finally:
        processes.kill(process)


def _answers(port: int) -> bool:
    try:
        socket.create_connection(("127.0.0.1", port), timeout=1).close()
    except OSError:
        return False
    return True
