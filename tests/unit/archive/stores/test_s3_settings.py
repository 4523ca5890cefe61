"""The SDK's own settings decide about proxies and the form of addresses. Nothing is sent."""

import json
from pathlib import Path
from typing import Any

import pytest
from botocore.validate import validate_parameters

from kingbus.archive.stores.s3 import S3ClientProvider
from kingbus.base.security.secrets import Secret
from tests.support.manual import REFERENCE, block

ENDPOINT = "https://store.example"


def client() -> Any:
    return S3ClientProvider(ENDPOINT, "eu-west-1", Secret("access"), Secret("secret")).client()


@pytest.mark.parametrize(
    ("settings", "url"),
    [
        ("", "https://store.example/backups/one?"),
        ("s3 =\n  addressing_style = virtual\n", "https://backups.store.example/one?"),
    ],
)
def test_the_s3_addressing_style_follows_the_aws_config_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, settings: str, url: str
) -> None:
    (tmp_path / "config").write_text(f"[default]\n{settings}")
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.delenv("AWS_PROFILE", raising=False)
    place = {"Bucket": "backups", "Key": "one"}
    assert client().generate_presigned_url("get_object", place).startswith(url)


@pytest.mark.parametrize(("direct", "used"), [("", "http://proxy.example"), ("store.example", None)])
def test_https_proxy_and_no_proxy_variables_are_respected(
    monkeypatch: pytest.MonkeyPatch, direct: str, used: str | None
) -> None:
    monkeypatch.setenv("https_proxy", "http://proxy.example")
    monkeypatch.setenv("no_proxy", direct)
    assert client()._endpoint.http_session._proxy_config.proxy_url_for(ENDPOINT) == used


def test_documented_s3_lifecycle_rule_is_valid_and_expires_no_binlog() -> None:
    """It has the form that S3 takes, removes delete markers, and expires no file."""
    rules = json.loads(block((REFERENCE / "archive.md").read_text(), "In S3", "json", 1))
    call = client().meta.service_model.operation_model("PutBucketLifecycleConfiguration")
    validate_parameters({"Bucket": "backups", "LifecycleConfiguration": rules}, call.input_shape)
    assert [rule["Expiration"] for rule in rules["Rules"]] == [{"ExpiredObjectDeleteMarker": True}]
