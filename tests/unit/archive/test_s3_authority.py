"""A store with a private authority, opened from a configuration as nodes and commands open it."""

from pathlib import Path

import pytest

from kingbus.archive.errors import ArchiveStorageError
from kingbus.archive.node.wiring import create_archive_store
from kingbus.archive.store import Store
from kingbus.daemon.config import Config
from kingbus.daemon.config.credentials import read_credentials
from kingbus.daemon.startup.options import NodeOptions
from tests.support.certificates import certificate
from tests.support.s3_server import ACCESS_KEY, BUCKET, SECRET_KEY, S3Server

KEYS = {"KINGBUS_ARCHIVE_ACCESS_KEY": ACCESS_KEY, "KINGBUS_ARCHIVE_SECRET_KEY": SECRET_KEY}


def parsed(archive: dict[str, str]) -> Config:
    keys = {"name": "n1", "peer-url": "http://127.0.0.1:5001", "data-dir": "/data"}
    return Config.model_validate({**keys, "archive": archive})


def opened(server: S3Server, **settings: str) -> Store:
    config = parsed(archive={"to": f"s3://{BUCKET}", "endpoint": server.endpoint, **settings})
    credentials, problems = read_credentials(config, KEYS)
    assert not problems
    return create_archive_store(NodeOptions(config=config, credentials=credentials))


@pytest.mark.process
def test_archive_ca_or_else_the_variable_names_the_authority(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    right, key = certificate(tmp_path)
    (tmp_path / "other").mkdir()
    other, _ = certificate(tmp_path / "other")
    with S3Server(tmp_path, tls=(right, key)) as server:
        opened(server, ca=str(right)).put("one", b"1")
        monkeypatch.setenv("AWS_CA_BUNDLE", str(right))
        assert opened(server).size("one") == 1
        store = opened(server, ca=str(other))
        with pytest.raises(ArchiveStorageError, match="certificate is not valid") as refusal:
            store.size("one")
        assert "archive.ca" in refusal.value.hint


@pytest.mark.parametrize("name", ["key.pem", "missing.pem"])
def test_a_file_without_a_certificate_is_reported_at_its_key(tmp_path: Path, name: str) -> None:
    certificate(tmp_path)
    config = parsed(archive={"to": "s3://bucket", "ca": str(tmp_path / name)})
    [problem] = read_credentials(config, KEYS)[1]
    assert problem.key == "archive.ca"
    assert name in problem.message
