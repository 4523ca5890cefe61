"""Gets the token for one login at Amazon RDS, without delaying the event loop."""

from dataclasses import dataclass
from typing import Final

from kingbus.base.delay import own_delay
from kingbus.base.inputs.addresses import Address
from kingbus.base.inputs.logins import choose_aws_region
from kingbus.base.pb.command_pb2 import TlsOptions
from kingbus.base.security.secrets import Secret
from kingbus.base.texts import NEW_RESOURCE_ID_TEXT
from kingbus.base.threads import BlockingCallRunner
from kingbus.mysql.servers.errors import NoLoginTokenError, ServerError, TokenRefusedError
from kingbus.mysql.servers.wire.clear_login import VERIFYING_TLS_MODES

SIGNING_SECONDS_MAX: Final = 8.0
"""How long a login waits for AWS credentials. A check of a source waits 10 s, and so can name this cause."""
TOKEN_NEEDS_TLS_TEXT: Final = "a login token is never sent without TLS, but TLS towards the source is disabled"

_run_in_thread = BlockingCallRunner(4, abandoned=True)
"""A credential service that hangs holds only these threads, and delays no shutdown."""


@dataclass(frozen=True, slots=True)
class RdsTokens:
    """Stands in the place of a password: each login gets a fresh token. `region` may be empty."""

    region: str = ""

    async def sign(self, target: Address, user: str) -> Secret:
        """Return a token for this server and user. Raises NoLoginTokenError."""
        try:
            region = choose_aws_region(self.region, target.host)
        except ValueError as error:
            raise NoLoginTokenError(f"no login token can be signed: aws-region {error}") from None
        with own_delay.move_on_after(SIGNING_SECONDS_MAX):
            return await _run_in_thread(_sign, target, user, region)
        raise NoLoginTokenError(
            f"no login token can be signed: this machine got no AWS credentials within {SIGNING_SECONDS_MAX:.0f} s",
            hint="Check the service or program that gives this machine its AWS credentials",
        )


def _sign(target: Address, user: str, region: str) -> Secret:
    # Importing boto3 takes a third of a second, which only this thread may spend.
    from kingbus.mysql.servers.rds_signer import sign_token

    return sign_token(target, user, region)


def require_tls_for_token(tls: TlsOptions) -> TlsOptions:
    """Return the options with a mode that never falls back to clear text. Raises NoLoginTokenError."""
    if tls.mode == "disabled":
        raise NoLoginTokenError(TOKEN_NEEDS_TLS_TEXT)
    if tls.mode in VERIFYING_TLS_MODES:
        return tls
    return TlsOptions(mode="required", ca=tls.ca, cert=tls.cert, key=tls.key)


def explain_refused_token(error: ServerError) -> TokenRefusedError:
    """Turn "Access denied" into an error that does not blame a password."""
    return TokenRefusedError(
        f"the login token is refused: {error}",
        error.code,
        hint="Check that IAM authentication is on at the server, that the account uses AWSAuthenticationPlugin, that "
        "this machine's AWS identity may rds-db:connect as it, that the address is the RDS endpoint itself, and that "
        f"the region and this machine's clock are right. {NEW_RESOURCE_ID_TEXT}",
    )
