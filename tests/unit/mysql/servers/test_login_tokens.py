"""The rules around login tokens that need no server."""

import pytest
from pydantic import ValidationError

from kingbus.admin.users.models import ChangeUser
from kingbus.base.inputs.logins import choose_aws_region
from kingbus.base.pb.command_pb2 import SourceConfig, TlsOptions
from kingbus.mysql.servers.login_tokens import require_tls_for_token
from kingbus.relay.source.session_plan import describe_invalid_source_config

HOST = "shop.c1a2b3.eu-west-1.rds.amazonaws.com"


@pytest.mark.parametrize(
    ("named", "host", "region"),
    [
        ("", HOST, "eu-west-1"),
        ("", HOST.upper() + ".", "eu-west-1"),
        ("", "shop.cluster-ro-c1.us-gov-west-1.rds.amazonaws.com", "us-gov-west-1"),
        ("", "shop.c1.rds.cn-north-1.amazonaws.com.cn", "cn-north-1"),
        ("", HOST + ".example.com", ""),
        ("", "10.0.0.1", ""),
        ("eu-west-1", HOST, "eu-west-1"),
        ("ap-southeast-2", "db1", "ap-southeast-2"),
    ],
)
def test_the_region_is_the_named_one_or_that_of_the_host(named: str, host: str, region: str) -> None:
    assert choose_aws_region(named, host) == region


@pytest.mark.parametrize("named", ["Ireland", "eu-west-1a", "eu-west-1\n", "us-east-1"])
def test_a_bad_or_contradicting_region_is_refused(named: str) -> None:
    config = SourceConfig(addresses=[f"{HOST}:3306"], login="aws-iam", aws_region=named)
    assert describe_invalid_source_config(config).startswith("aws-region ")


@pytest.mark.parametrize(("mode", "used"), [("", "required"), ("preferred", "required"), ("verify-ca", "verify-ca")])
def test_a_token_needs_tls(mode: str, used: str) -> None:
    assert require_tls_for_token(TlsOptions(mode=mode, cert="c")) == TlsOptions(mode=used, cert="c")


@pytest.mark.parametrize(
    "fields",
    [
        {"queries_login": "aws-iam", "queries_password": "x"},
        {"queries_login": "aws-iam", "no_queries": True},
        {"queries_login": "password"},
    ],
)
def test_a_login_that_contradicts_the_request_is_refused(fields: dict[str, object]) -> None:
    with pytest.raises(ValidationError, match="queries_login"):
        ChangeUser.model_validate({"name": "cdc", **fields})
