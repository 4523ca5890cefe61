"""Asks the admin API whether the listeners have TLS. A failed handshake does not prove that they lack it."""

from contextlib import suppress
from typing import Final

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.mysql.servers.dialect import ReplicationSqlDialect

_REPLY_SECONDS_MAX: Final = 3.0


def is_tls_offered(api: AdminClient, dialect: ReplicationSqlDialect) -> bool:
    """Tell whether a server with this dialect can replicate over TLS. Without an answer, it is taken to."""
    with suppress(AdminApiError):
        if (found := api.get_status(seconds=_REPLY_SECONDS_MAX).get("certificates")) is not None:
            return dialect.can_use_listener_tls([each.get("file") for each in found if each["use"] == "server"])
    return True
