"""Works out where a `kingbus recover` command logs in, and as whom, from --as and --target."""

from typing import TYPE_CHECKING

from kingbus.base.errors import KingbusError
from kingbus.cli.common.errors import UsageError
from kingbus.cli.common.operator_login import parse_address_option
from kingbus.cli.common.server_url import SERVER_URL_FORMAT_TEXT, parse_server_url

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminClient


def parse_login(user: str | None, target: str | None) -> tuple[str, str]:
    """Return the user and the address, which is "" for the current source. Raises UsageError."""
    if target is None:
        if user is None:
            raise UsageError("name your login at the source: --as USER, or --target")
        return user, ""
    if "@" not in target and "://" not in target:
        if user is None:
            raise UsageError(f"--target must be HOST:PORT with --as USER, or {SERVER_URL_FORMAT_TEXT}")
        return user, str(parse_address_option("--target", target))
    _, named, address = parse_server_url(
        target, "--target", password="--target-password-file or KINGBUS_TARGET_PASSWORD"
    )
    if user not in {None, named}:
        raise UsageError("--as and --target name different users")
    return named, address


def find_source(api: AdminClient, channel: str) -> str:
    """Return the current source's address. Raises KingbusError."""
    hint = "name the server with --target HOST:PORT"
    try:
        rows = api.get_instances(compare=False, channel=channel)
    except KingbusError as error:
        raise KingbusError(f"the current source is unknown: {error}", hint=hint) from error
    source = next((each for each in rows if each["role"] == "source"), None)
    if source is None:
        raise KingbusError("the relay has no source", hint=hint)
    return source["address"]
