"""Chooses the TLS settings of a server that has none on record, such as the site's first primary. No I/O."""

from collections.abc import Iterable, Mapping
from typing import Final

from kingbus.base.texts import format_instance_add_command
from kingbus.mysql.servers.dialect import ReplicationSqlDialect

TlsSettings = Mapping[str, str]

_VERIFY: Final = "SSL_VERIFY_SERVER_CERT"
_ENCRYPTED: Final = {"SSL": "1", _VERIFY: "0"}
FROM_CLEAR_TEXT: Final = _ENCRYPTED | dict.fromkeys(("SSL_CA", "SSL_CAPATH", "SSL_CERT", "SSL_KEY"), "")
"""Switches TLS on for a channel that had none. Files that it still names were not in use, and may not fit the relay."""


def list_choices(of_others: Iterable[TlsSettings], *, prefers_tls: bool, is_offered: bool = True) -> list[TlsSettings]:
    """List the settings to try, in order. The list is empty if there is no TLS to be had.

    All choices encrypt and verify alike, because whoever can break a handshake could otherwise pick a weaker one.
    The second one clears the client certificate of another server, whose files this machine may lack.
    `is_offered` says whether the listeners have TLS at all.
    """
    strictest = max(of_others, key=lambda each: (each.get(_VERIFY) == "1", "SSL_CA" in each, len(each)), default={})
    if not strictest:
        if not prefers_tls:
            # Leave it to the server whether it verifies, as MariaDB 11.4 does by default.
            return [{"SSL": "1"}] if is_offered else []
        # Clear text must be spelled out, because TLS is the default of newer servers.
        return [_ENCRYPTED | {"SSL": str(int(is_offered))}]
    same = {**_ENCRYPTED, **strictest}
    anonymous = {name: "" if name in {"SSL_CERT", "SSL_KEY"} else value for name, value in same.items()}
    return [same] if anonymous == same else [same, anonymous]


def warn_of_missing_certificate(address: str, failure: str) -> str:
    return (
        f"{address} replicates with TLS, but without the other replicas' client certificate, "
        f"which has failed there: {failure}"
    )


def advise_on_authority(tls: TlsSettings) -> str:
    """Name the file that a machine needs to verify the relay with these settings, or return "" if there is none."""
    if path := tls.get("SSL_CA") or tls.get("SSL_CAPATH"):
        return (
            f"put the authority of the nodes' certificates (tls.server) into {path} on that machine, "
            "readable by the server, and try again"
        )
    return ""


def advise_on_failure(address: str, tls: TlsSettings, dialect: ReplicationSqlDialect, channel: str) -> str:
    """Say how a server gets to replicate whose channel has failed its handshake with the settings `tls`."""
    if advice := advise_on_authority(tls):
        return f"{advice}. Or name another file there: {format_instance_add_command(address)} --relay-ca FILE"
    stop = dialect.statement_for_channel(dialect.stop_replica_statement, channel)
    clear = dialect.for_channel(dialect.change_source({"SSL": "0"}), channel)
    return (
        "give the nodes a certificate (tls.server) that this server accepts, and try again. "
        f"To replicate in clear text instead, first run there: {stop}; {clear}"
    )
