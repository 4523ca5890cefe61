"""Derives a stable identifier for a database server from its UUID or server id, so that the cluster recognizes the
server even if its address changes.
"""

from hashlib import sha256
from typing import Final

GALERA_IDENTITY_INFIX: Final = "-galera-"


def derive_server_identity(server_uuid: str, server_id: int) -> str:
    """Return the identifier by which the cluster recognizes a database server: its server_uuid in lower case, or
    `mariadb-server-<server_id>` for MariaDB, which has no UUID.
    """
    return server_uuid.lower() or f"mariadb-server-{server_id}"


def derive_galera_node_identity(server_id: int, place: str) -> str:
    """Return a unique identity for one node of a Galera cluster. All Galera nodes share one server id, so a hash of
    `place`, a text that differs between the nodes, is appended.
    """
    return f"{derive_server_identity('', server_id)}{GALERA_IDENTITY_INFIX}{sha256(place.encode()).hexdigest()[:12]}"
