"""Founders whose configuration files name a semi-sync MariaDB and a listener."""

from pathlib import Path

from tests.support import mariadb, servers
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, KingbusNode
from tests.support.servers import REPLICATION_PASSWORD, REPLICATION_USER, MySQLServer
from tests.support.world import World

_TRANSACTION_EVENTS = {2, 16, 19, 23, 162}
"""QUERY, XID, TABLE_MAP, WRITE_ROWS and GTID."""


def waiting_source(world: World) -> MySQLServer:
    """Start a source that confirms no commit without an acknowledgement."""
    source = world.server(servers.mariadb(), "source", server_id=1)
    source.execute("CREATE DATABASE founded")
    source.execute("CREATE TABLE founded.orders (name VARCHAR(100))")
    for setting in ("wait_point = AFTER_SYNC", "timeout = 4000000000", "enabled = ON"):
        source.execute(f"SET GLOBAL rpl_semi_sync_master_{setting}")
    return source


def commit(source: MySQLServer, name: str) -> None:
    """Insert a row, and return when the source has confirmed it."""
    with source.connect(read_timeout=300) as connection, connection.cursor() as cursor:
        cursor.execute("INSERT INTO founded.orders VALUES (%s)", (name,))
        connection.commit()


def acknowledging_replicas(source: MySQLServer) -> int:
    return int(source.record("SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_master_clients'")["Value"])


def source_section(world: World, source: MySQLServer) -> dict[str, object]:
    return {
        "addr": f"{source.host}:{source.port}",
        "user": REPLICATION_USER,
        "password-file": _write_password(world.directory / "source-password", REPLICATION_PASSWORD),
        "semi-sync": True,
    }


def founders(world: World, source: MySQLServer, count: int = 3) -> KingbusCluster:
    """Prepare the nodes, of which a majority may found the cluster, and start none."""
    pulled = source_section(world, source)
    settings = {
        "segment-size": "1MB",
        "heartbeat-interval": "200ms",
        "source": pulled,
        "initial-cluster-quorum": "majority",
    }
    cluster = KingbusCluster(world.directory / "cluster", count=count, settings=settings)
    world.started.append(cluster)
    file = _write_password(world.directory / "listener-password", LISTENER_PASSWORD)
    for node in cluster:
        node.configure(server={"addr": node.listen_address, "user": LISTENER_USER, "password-file": file})
    return cluster


def _write_password(file: Path, password: str) -> str:
    file.touch(mode=0o600)
    file.write_text(password)
    return str(file)


def served(server: KingbusNode | MySQLServer) -> bytes:
    """Return the events of all transactions that a replica gets, or the error that ends its dump."""
    asked = ["SET @mariadb_slave_capability = 4", "SET @slave_connect_state = ''"]
    if isinstance(server, KingbusNode):
        events = mariadb.dump(server.listen_port, statements=asked, user=LISTENER_USER, password=LISTENER_PASSWORD)
    else:
        events = mariadb.dump(server.port, statements=asked)
    return b"".join(each for each in events if each[4] in _TRANSACTION_EVENTS or each.startswith(b"ERR "))
