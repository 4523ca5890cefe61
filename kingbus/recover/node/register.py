"""How the search and the recoveries join a node."""

from kingbus.admin.service.additions import Additions
from kingbus.daemon.features import Feature, Node
from kingbus.recover.node.expiry import RecoveryExpiryManager
from kingbus.recover.node.find_routes import BinlogSearchRoutes, find_table_names_in_log
from kingbus.recover.node.range_routes import BinlogRangeRoutes
from kingbus.recover.node.recoveries import RecoveryOperations, RecoveryUserStore


def register() -> Feature:
    return Feature(join=_join)


def _join(node: Node, add: Additions) -> None:
    raft, relays, api = node.raft, node.relays, node.api
    recoveries = RecoveryOperations(
        node=raft,
        relays=relays,
        channel=api.channel,
        forward=api.forward,
        sources=api.sources,
        certificates=node.certificates,
    )
    expiry = RecoveryExpiryManager(
        node=raft, relays=relays, operations=recoveries, channels=api.channels_by_name, proven_time=node.proven_time
    )
    add.subjects += [recoveries, RecoveryUserStore(node=raft, relays=relays)]
    add.subjects += [BinlogSearchRoutes(api), BinlogRangeRoutes(api)]
    add.steps["recoveries"] = expiry.step
    add.status.list_recoveries = recoveries.all
    add.find_tables = find_table_names_in_log
