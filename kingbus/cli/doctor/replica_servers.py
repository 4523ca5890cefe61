"""Logs in to the replicas for `kingbus doctor --replica-user` and reads which transactions they have applied, because
the relay only knows which transactions it has sent.

Each replica is contacted at the host and port that it registered. A malicious replica could register any address, so
the plain password is not sent unless the operator gives --send-password.
"""

import contextlib
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from kingbus.base.api_types import ReplicaData
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.security.secrets import Secret
from kingbus.cli.common.target_tls import build_database_login_tls_policy
from kingbus.mysql.servers.client import BlockingDatabaseClient
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.privileges import SEE_REPLICATION
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.wire.clear_login import PasswordWithheldError

REPLICA_LOGIN_SECONDS_MAX: Final = 5.0
REPLICA_QUERY_SECONDS_MAX: Final = 10.0
PARALLEL_REPLICA_QUERIES: Final = 16
REQUIRED_PRIVILEGES: Final = SEE_REPLICATION


def query_all_replica_statuses(
    replicas: Sequence[ReplicaData], user: str, password: Secret, *, is_trusted: bool = False
) -> Iterator[tuple[ReplicaData, list[ReplicaStatus] | str]]:
    """Yield each replica with the status of its replication channels, or with the reason why the status could not be
    read.
    """
    policy = build_database_login_tls_policy()

    def ask(replica: ReplicaData) -> list[ReplicaStatus] | str:
        if not replica["port"]:
            return (
                "the replica has not registered a port to connect to: it is a binlog client "
                "program, or a server without report_port"
            )
        address = Address(host=replica["host"], port=replica["port"])
        client = BlockingDatabaseClient(
            str(address),
            user=user,
            password=password,
            login_seconds=REPLICA_LOGIN_SECONDS_MAX,
            seconds=REPLICA_QUERY_SECONDS_MAX,
            is_trusted=is_trusted,
            policy=policy,
        )
        try:
            with contextlib.closing(client):
                return _read_replica_status(client)
        except PasswordWithheldError as error:
            return f"{address}: {error}. {error.hint}"
        except KingbusError as error:
            return error.explain()

    with ThreadPoolExecutor(PARALLEL_REPLICA_QUERIES) as threads:
        yield from zip(replicas, threads.map(ask, replicas), strict=True)


def _read_replica_status(client: BlockingDatabaseClient) -> list[ReplicaStatus]:
    try:
        return client.replica_status()
    except ServerRefusedError as error:
        if error.is_access_denied:
            client.require_privileges(REQUIRED_PRIVILEGES)
        raise
