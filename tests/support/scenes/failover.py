"""A real source with standbys, and the steps of a failover."""

from tests.support import workload
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, KingbusNode
from tests.support.installations import Installation
from tests.support.mariadb import MariaDBServer
from tests.support.servers import REPLICATION_USER, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World


def attach(server: MySQLServer, node: KingbusNode, **how: object) -> None:
    """As a replica of the relay, by set unless told otherwise."""
    server.change_source(
        host="127.0.0.1",
        port=node.listen_port,
        user=LISTENER_USER,
        password=LISTENER_PASSWORD,
        **how,  # type: ignore[arg-type]
    )
    server.start_replica()


def address(server: MySQLServer) -> str:
    return f"{server.host}:{server.port}"


def promote(server: MySQLServer) -> None:
    server.stop_replica()
    server.execute("RESET REPLICA ALL")


def show_channels(server: MySQLServer) -> None:
    """Let the relay's account see that this standby is detached, so that it is followed before its first write."""
    privilege = "SLAVE MONITOR" if isinstance(server, MariaDBServer) else "REPLICATION CLIENT"
    with server.connect() as session, session.cursor() as cursor:
        cursor.execute("SET sql_log_bin = 0")
        cursor.execute(f"GRANT {privilege} ON *.* TO {REPLICATION_USER}")


def relayed(
    world: World, installation: Installation, *, count: int = 1, **receiver: str
) -> tuple[MySQLServer, KingbusCluster]:
    """A source with tables, and a cluster that pulls from it and serves replicas."""
    source = world.server(installation, "old", server_id=1)
    workload.make_tables(source)
    cluster = world.cluster(count=count)
    cluster.start_receiver(source, **receiver)
    cluster.start_listeners()
    return source, cluster


def wait_pulling(cluster: KingbusCluster, source: MySQLServer) -> None:
    """Until the receiver pulls from this candidate, whoever chose it."""

    def is_pulling() -> bool:
        status = cluster.leader().receiver_status()
        return status["current_addr"] == address(source) and status["status"] == "running"

    wait_for(is_pulling, what="the candidate to be the source", seconds=60, explain=cluster.logs)


def assert_equal(replicas: list[MySQLServer], source: MySQLServer) -> None:
    executed = source.gtid_executed()
    for replica in replicas:
        replica.wait_for_gtids(executed)
        assert replica.checksums() == source.checksums()
        assert replica.gtid_executed() == executed
        wait_for(
            lambda replica=replica: replica.replica_errors() == [],
            what="a status without errors",
            explain=replica.replica_errors,
        )
