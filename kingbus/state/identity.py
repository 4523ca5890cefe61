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
    """Return a unique identity for one node of a Galera cluster. All Galera nodes share one server
    id, so a hash of `place`, a text that differs between the nodes, is appended.
    """
    return (
        f"{derive_server_identity('', server_id)}{GALERA_IDENTITY_INFIX}"
        f"{sha256(place.encode()).hexdigest()[:12]}"
    )
