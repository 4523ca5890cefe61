"""Derives the identity by which a database server is known, whatever its address."""

from hashlib import sha256
from typing import Final

GALERA_IDENTITY_INFIX: Final = "-galera-"


def derive_server_identity(server_uuid: str, server_id: int) -> str:
    """Return a server's identity: its UUID in lower case, or for MariaDB a name made from its
    server id.
    """
    return server_uuid.lower() or f"mariadb-server-{server_id}"


def derive_galera_identity(server_id: int, place: str) -> str:
    """Return an identity for a Galera node, made from `place` because all nodes share one server
    id.
    """
    return (
        f"{derive_server_identity('', server_id)}{GALERA_IDENTITY_INFIX}"
        f"{sha256(place.encode()).hexdigest()[:12]}"
    )
