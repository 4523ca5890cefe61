"""Replicas as `kingbus status` gets them from the API."""

from kingbus.relay.replicas.connections import ReplicaStatus
from kingbus.relay.retention.purger import ReplicaPurgeForecast
from kingbus.relay.state.retention import OldestBinlogNeededByReplica


def attached(uuid: str, *, lag_bytes: int = 0, seen_as: str = "") -> ReplicaStatus:
    return ReplicaStatus(
        uuid=uuid,
        server_id=7,
        host=f"host-of-{uuid or seen_as}",
        port=3306,
        state="Source has sent all binlog to replica; waiting for more updates",
        connect_time=1_700_000_000,
        last_gtid="",
        lag_bytes=lag_bytes,
        lag_transactions=None,
        lag_seconds=90.0 if lag_bytes else 0.0,
        heartbeat_period=None,
        bytes_until_cut_off=100,
        file="binlog.000001",
        position=4,
        thread_id=1,
        seen_as=seen_as or uuid,
    )


def seen(uuid: str, seconds: float | None, *, is_cut_off: bool = False) -> ReplicaPurgeForecast:
    need = OldestBinlogNeededByReplica(replica=uuid, index=1, seen_seconds_ago=5, host=f"host-of-{uuid}")
    return ReplicaPurgeForecast(
        retention_need=need, bytes_until_file_purged=1, seconds_until_file_purged=seconds, needs_purged_file=is_cut_off
    )
