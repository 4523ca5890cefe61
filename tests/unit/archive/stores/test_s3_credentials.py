"""Without key files the node's role gives the credentials, by the SDK's own settings."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from kingbus.archive.errors import ArchiveStorageError
from kingbus.archive.stores import s3
from kingbus.archive.stores.s3 import S3Store
from kingbus.base.security.secrets import Secret
from tests.support.role_credentials import SESSION_TOKEN, RoleCredentials
from tests.support.s3_proxy import S3Proxy
from tests.support.s3_server import ACCESS_KEY, BUCKET, SECRET_KEY, S3Server

pytestmark = pytest.mark.process


@pytest.fixture
def proxy(tmp_path: Path) -> Iterator[S3Proxy]:
    with S3Server(tmp_path) as server, S3Proxy(server) as running:
        yield running


@pytest.fixture
def role(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RoleCredentials]:
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_PROFILE", "AWS_REGION"):
        monkeypatch.delenv(name, raising=False)
    with RoleCredentials(tmp_path) as running:
        yield running


def store_at(proxy: S3Proxy) -> S3Store:
    return S3Store(
        bucket=BUCKET,
        prefix="",
        endpoint=proxy.endpoint,
        region="eu-west-1",
        access_key=Secret(""),
        secret_key=Secret(""),
    )


@pytest.mark.parametrize("kind", ["instance", "container", "web-identity"])
def test_requests_are_signed_with_iam_role_credentials(
    proxy: S3Proxy, role: RoleCredentials, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    """The store accepts what was signed with it, and sees its session."""
    for name, value in role.environment(kind).items():
        monkeypatch.setenv(name, value)
    store = store_at(proxy)
    store.put("catalogue/1.json", b"one")
    assert store.get("catalogue/1.json", 0, 10) == b"one"
    assert {each.headers["x-amz-security-token"] for each in proxy.asked} == {SESSION_TOKEN}
    assert len(role.web_identities) == (kind == "web-identity")


def test_an_iam_role_attached_after_startup_is_picked_up(
    proxy: S3Proxy, role: RoleCredentials, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node without credentials starts, says what is missing, and looks again."""
    for name, value in role.environment("instance").items():
        monkeypatch.setenv(name, value)
    role.has_role = False
    store = store_at(proxy)
    with pytest.raises(ArchiveStorageError, match="no credentials") as caught:
        store.size("files/one")
    assert "access-key-file" in caught.value.explain()
    role.has_role = True
    assert store.size("files/one") is None


def test_expired_credentials_raise_a_store_error_until_renewed(
    proxy: S3Proxy, role: RoleCredentials, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """It is an error of the store, which callers retry, and it ends with valid credentials."""
    issued = tmp_path / "issued"
    keys = {"Version": 1, "AccessKeyId": ACCESS_KEY, "SecretAccessKey": SECRET_KEY}
    (tmp_path / "config").write_text(f"[default]\ncredential_process = cat {issued}\n")
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "nothing"))
    issued.write_text(json.dumps(keys | {"Expiration": "2001-01-01T00:00:00Z"}))
    store = store_at(proxy)
    with pytest.raises(ArchiveStorageError, match=r"files/one: .*expired") as caught:
        store.get("files/one", 0, 10)
    assert "clock" in caught.value.explain()
    issued.write_text(json.dumps(keys | {"Expiration": "2101-01-01T00:00:00Z"}))
    assert store.size("files/one") is None


def test_a_renewed_credentials_file_is_used_for_the_next_request(
    proxy: S3Proxy, role: RoleCredentials, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The next request has them, also within an upload. An unusable file changes nothing."""
    for name in ("AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / ".aws").mkdir()
    file = tmp_path / ".aws/credentials"
    keys = f"[default]\naws_access_key_id = {ACCESS_KEY}\naws_secret_access_key = {SECRET_KEY}\n"

    def tokens() -> set[str]:
        store.size("files/other")
        sent = {each.headers["x-amz-security-token"] for each in proxy.asked}
        proxy.asked.clear()
        return sent

    file.write_text(f"{keys}aws_session_token = one\n")
    store = store_at(proxy)
    upload = store.start_upload("files/one")
    upload.put(b"data")
    assert tokens() == {"one"}
    file.write_text(f"{keys}aws_session_token = two\n")
    upload.finish()
    assert tokens() == {"two"}
    for half_written in ("", "[defa", keys.partition("aws_secret")[0]):
        file.write_text(half_written)
        assert tokens() == {"two"}

    # Credentials that were not available at the change are tried again without another change.
    monkeypatch.setattr(s3, "REREAD_SECONDS", 0)
    file.unlink()
    assert tokens() == {"two"}
    variable = "AWS_CONTAINER_CREDENTIALS_FULL_URI"
    monkeypatch.setenv(variable, role.environment("container")[variable])
    assert tokens() == {SESSION_TOKEN}
    file.with_name("config").write_text(f"{keys}aws_session_token = three\n")
    assert tokens() == {"three"}
    assert store.get("files/one", 0, 10) == b"data"
