"""Checks the hosts and steps that the `setup` commands are given."""

import re
from typing import TYPE_CHECKING

from kingbus.base.inputs.values import parse_choice, quote_unless_password
from kingbus.cli.common.errors import UsageError, as_usage_error

if TYPE_CHECKING:
    from kingbus.base.inputs.addresses import Address


def check_host(what: str, host: str) -> None:
    from kingbus.setup.folder.site import is_plain_host

    if not is_plain_host(host):
        raise UsageError(f"{what} {quote_unless_password(host)} is not a machine's host name or IPv4 address")


def parse_until(text: str | None, *steps: str) -> str:
    with as_usage_error("--until"):
        return "" if text is None else parse_choice(text, steps)


def parse_proxy_bind(text: str) -> Address:
    from kingbus.base.inputs.addresses import SOURCE_PORT, Address
    from kingbus.setup.folder.templates import PROXY_CHECK_PORT

    with as_usage_error("--proxy-bind:"):
        address = Address.parse_user_input(text, port=SOURCE_PORT, listens=True)
    if not address.port or not re.fullmatch(r"[\w.:-]+", address.host, re.ASCII):
        raise UsageError(f"--proxy-bind: HAProxy cannot listen at {quote_unless_password(text)}")
    if address.port == PROXY_CHECK_PORT:
        raise UsageError(f"--proxy-bind: HAProxy needs port {address.port} for its own checks; choose another")
    return address
