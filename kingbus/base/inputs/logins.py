"""The ways to log in at a source, and the AWS region for which a login token is signed."""

import re
from typing import Final

PASSWORD_LOGIN: Final = "password"
AWS_IAM_LOGIN: Final = "aws-iam"
LOGINS: Final = (PASSWORD_LOGIN, AWS_IAM_LOGIN)

_REGION: Final = r"[a-z]{2,8}(?:-[a-z]{2,16}){1,3}-[0-9]{1,2}"
# China has the region after `rds`: NAME.ID.rds.cn-north-1.amazonaws.com.cn.
_RDS_HOST_PATTERN: Final = re.compile(rf".+\.(?:({_REGION})\.rds|rds\.({_REGION}))\.amazonaws\.com(?:\.cn)?\.?")


def encode_login(login: str) -> str:
    """Return the stored form of a way to log in. That of a password is empty, as in entries from before tokens."""
    return "" if login == PASSWORD_LOGIN else login


def choose_aws_region(named: str, host: str = "") -> str:
    """Return the named region, else that of an RDS host name, else "", which leaves it to the AWS configuration.

    Raises ValueError if `named` is no region's name, or if the host is in another region.
    """
    if named and not re.fullmatch(_REGION, named):
        raise ValueError("must be the name of an AWS region, such as eu-west-1")
    found = _RDS_HOST_PATTERN.fullmatch(host.lower())
    of_host = (found[1] or found[2]) if found else ""
    if named and of_host and named != of_host:
        raise ValueError(f"is {named}, but {host} is in {of_host}")
    return named or of_host
