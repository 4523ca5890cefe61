"""Signs login tokens for Amazon RDS with this process's AWS credentials. Its calls block; see `login_tokens`.

The SDK searches for credentials in the environment, in its own files, and in the role of a web identity, container or
instance. It renews a role's credentials, but reads its files only once, so a change of those starts a new session.
"""

from dataclasses import dataclass
from typing import Any

import boto3
from botocore.exceptions import NoCredentialsError, NoRegionError

from kingbus.base.inputs.addresses import Address
from kingbus.base.log import get_logger
from kingbus.base.security.aws_files import stat_aws_config_files
from kingbus.base.security.secrets import Secret
from kingbus.mysql.servers.errors import NoLoginTokenError

_log = get_logger("source")


@dataclass(slots=True)
class _Signer:
    client: Any
    files_read: list[tuple[int, ...]]
    has_warned: bool = False


_signers_by_region: dict[str, _Signer] = {}
"""Threads share the clients, but no session, because only clients are thread-safe."""


def sign_token(target: Address, user: str, region: str) -> Secret:
    """Return a token that is valid for 15 minutes. Raises NoLoginTokenError."""
    try:
        return Secret(_get_client(region).generate_db_auth_token(target.host, target.port, user))
    except NoCredentialsError:
        raise NoLoginTokenError(
            "no login token can be signed: this machine has no AWS credentials",
            hint="Give it an IAM role, or give the user that runs kingbus the file ~/.aws/credentials",
        ) from None
    except NoRegionError:
        raise NoLoginTokenError(
            f"no login token can be signed: the AWS region of {target.host} is unknown",
            hint="Name it with --aws-region or source.aws-region",
        ) from None
    # The SDK lets through whatever a credential service or program causes, such as KeyError for an incomplete answer.
    except Exception as error:  # noqa: BLE001
        raise NoLoginTokenError(
            f"no login token can be signed: this machine's AWS credentials cannot be used ({str(error).strip()})",
            hint="Correct this machine's AWS configuration",
        ) from None


def _get_client(region: str) -> Any:
    # Look at the files before the SDK reads them, so that the next login notices a change in between.
    files, former = stat_aws_config_files(), _signers_by_region.get(region)
    if former is not None and former.files_read == files:
        return former.client
    try:
        client = _create_client(region)
    except Exception as error:
        if former is None:
            raise
        # A file may be only half written, and the former credentials still valid.
        if not former.has_warned:
            former.has_warned = True
            _log.warning("login tokens keep the former AWS credentials: the changed file is unusable", error=str(error))
        return former.client
    _signers_by_region[region] = _Signer(client, files)
    return client


def _create_client(region: str) -> Any:
    session = boto3.session.Session(region_name=region or None)
    if session.get_credentials() is None:
        raise NoCredentialsError
    if not session.region_name:
        raise NoRegionError
    return session.client("rds")
