"""Extracts the details of a request for the audit log.

If a request makes a node connect to a server, its audit line must name that server whatever else the request contains.
Otherwise a sender could hide the address behind fields that make the line too long.
"""

import json
from collections.abc import Sequence
from typing import Final
from urllib.parse import parse_qs

from kingbus.admin.api.schema import ADDRESSES_MAX
from kingbus.admin.common.audit import mask_url_passwords, redact_request_body
from kingbus.admin.common.operation import READ_ONLY_HTTP_METHODS, Route
from kingbus.base.texts import escape_and_truncate

_ADDRESS_CHARACTERS_MAX: Final = 300
"""The length at which a server address is truncated in the audit log. Any valid host name with scheme and port is
shorter.
"""
_USER_FIELDS: Final = ("user", "mysql_user", "queries_as")


def user_name_fields_for_path(path: str) -> Sequence[str]:
    """Return the names of the fields that hold a user name in requests to this path."""
    return (*_USER_FIELDS, "name") if path == "/users" else _USER_FIELDS


def user_names_in_body(body: bytes, fields: Sequence[str]) -> list[str]:
    """Return the user names that a JSON request body has in these fields, so that the audit log can mask a password
    typed into one of them.
    """
    return [value for name, value in _parse_json_fields(body).items() if name in fields and isinstance(value, str)]


def format_audit_details(rule: Route, query: bytes, body: bytes, users: Sequence[str]) -> str:
    """Format a request's fields as JSON without secrets, for the audit log.

    If shortening would cut off the address of a server that the request connects to, only the addresses are returned.
    """
    if rule.method in READ_ONLY_HTTP_METHODS:
        # Log the last value of a repeated query parameter, because that is the value which the route uses.
        given = parse_qs(query.decode("latin-1"))
        body = json.dumps({name: values[-1] for name, values in given.items()}).encode()
    details = redact_request_body(body, users)
    named = _server_addresses_in_body(body, rule.dials or ())
    is_whole = all(json.dumps(each) in details for found in named.values() for each in found)
    return details if is_whole else json.dumps(named)


def _parse_json_fields(body: bytes) -> dict[str, object]:
    try:
        given = json.loads(body)
    # Treat a body that is not JSON as empty; the route refuses such a body anyway.
    except ValueError, RecursionError:
        return {}
    return given if isinstance(given, dict) else {}


def _server_addresses_in_body(body: bytes, fields: Sequence[str]) -> dict[str, list[str]]:
    given, named = _parse_json_fields(body), {}
    for name in fields:
        value = given.get(name)
        values = value[:ADDRESSES_MAX] if isinstance(value, list) else [value]
        if texts := [_redact_address(each) for each in values if isinstance(each, str)]:
            named[name] = texts
    return named


def _redact_address(address: str) -> str:
    longest = _ADDRESS_CHARACTERS_MAX
    return escape_and_truncate(mask_url_passwords(address.strip(), longest), longest)
