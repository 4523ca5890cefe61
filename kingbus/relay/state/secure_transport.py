"""Decides where the source's TLS rules out clear text. Pure.

Whether the listeners inherit `require_secure_transport` is stored among the source's settings, so that all members and
a restored cluster agree.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Final

from kingbus.base.pb.command_pb2 import ReceiverSession, SourceConfig

SECURE_TRANSPORT_KEY: Final = "require_secure_transport"


class SecureTransport(StrEnum):
    OFF = "OFF"
    ON = "ON"
    POSTPONED = "POSTPONED"
    """The source demands TLS, but the listeners go on admitting clear text until no reader uses it."""


def get_secure_transport(source: ReceiverSession | None) -> str:
    """Return the stored `SecureTransport`, or "" if the session's release did not record it."""
    return source.variables.get(SECURE_TRANSPORT_KEY, "") if source is not None else ""


def inherit_secure_transport(
    shown: Mapping[str, str], known: ReceiverSession | None, *, is_same_server: bool
) -> dict[str, str]:
    """Return the setting to store for a source with the variables `shown`, after the session `known`.

    An upgrade or a failover must not lock readers out, so a demand that comes with one of them is postponed.
    """
    before = get_secure_transport(known)
    if shown.get(SECURE_TRANSPORT_KEY) != SecureTransport.ON:
        now = SecureTransport.OFF
    elif known is None or before == SecureTransport.ON or (before == SecureTransport.OFF and is_same_server):
        now = SecureTransport.ON
    else:
        now = SecureTransport.POSTPONED
    return {SECURE_TRANSPORT_KEY: now.value}


def get_tls_source(source: ReceiverSession | None, config: SourceConfig | None) -> str:
    """Return the source's address if the relay has pulled from it over TLS and is still to use TLS, or else ""."""
    if source is None or config is None or config.tls.mode == "disabled":
        return ""
    return source.source_address if source.is_encrypted else ""
