"""Holds back the semi-sync that a configuration file asks for, while the cluster may have been founded by mistake.

Empty nodes may be machines that booted without their volumes. Commits that they acknowledged would vanish from the
relay when the volumes return. The hold ends when every founder has been heard. A lone founder has nobody to hear, so
only a command ends its hold. This module does no I/O.
"""

from collections.abc import Container, Iterable, Sequence
from dataclasses import replace

from kingbus.base.membership.cluster import Cluster
from kingbus.base.membership.member import derive_cluster_id, derive_member_id
from kingbus.base.pb.command_pb2 import SourceConfig
from kingbus.base.problems import Problem, ProblemCode
from kingbus.mysql.servers.semi_sync import ENABLE_RELAY_ACKS_COMMAND
from kingbus.relay.state.contents import copy_protobuf_message


def find_unheard_founders(cluster: Cluster, heard: Container[int]) -> list[str]:
    """Return the names of the founders that are still members, and whose ids are not in `heard`."""
    # The cluster id also shows a founder whose peer URL has changed.
    has_only_founders = derive_cluster_id(each.id for each in cluster) == cluster.cluster_id
    founders = (each for each in cluster if has_only_founders or each.id == derive_member_id(each.name, each.peer_urls))
    return sorted(each.name for each in founders if each.id not in heard)


def was_founded_alone(cluster: Cluster) -> bool:
    """Return whether one empty node began the cluster. A restore or a recovery gives a cluster another kind of id."""
    ids = (*(each.id for each in cluster), *cluster.removed)
    return any(derive_cluster_id([each]) == cluster.cluster_id for each in ids)


def hold_semi_sync(config: SourceConfig) -> SourceConfig:
    """Return a copy in which semi-sync, if it is on, awaits the founders."""
    held = copy_protobuf_message(config)
    held.semi_sync, held.semi_sync_awaits_founders = False, config.semi_sync
    return held


def release_semi_sync(config: SourceConfig) -> SourceConfig:
    """Return a copy in which semi-sync, if it awaits the founders, is on."""
    released = copy_protobuf_message(config)
    released.semi_sync |= config.semi_sync_awaits_founders
    released.semi_sync_awaits_founders = False
    return released


def explain_held_semi_sync(
    problems: Iterable[Problem], address: str, cluster: Cluster, unheard: Sequence[str]
) -> tuple[Problem, ...]:
    """Add the hold to a source's problems, and replace their advice to acknowledge commits."""
    if was_founded_alone(cluster):
        text = "the relay acknowledges no commit: one node has founded its cluster alone, on an empty data directory"
        advice = action = (
            f"if this cluster is new, run `{ENABLE_RELAY_ACKS_COMMAND}`. If it has run before, stop that node instead, "
            "and start it again with its data volume mounted"
        )
    elif names := ", ".join(unheard):
        text = (
            f"the relay acknowledges no commit: its cluster was founded without {names}, which may hold an earlier log"
        )
        action = (
            f"start {names}. If the cluster has run before, first stop the running nodes, and start them again with "
            "their data volumes mounted"
        )
        advice = f"{action}. Only if this cluster is really new, and cannot wait: `{ENABLE_RELAY_ACKS_COMMAND}`"
    else:
        return tuple(problems)
    return (
        Problem(code=ProblemCode.FOUNDER_UNHEARD, subject=address, text=text, action=action, advice=advice),
        *(
            replace(each, action=action, advice=advice) if each.action == ENABLE_RELAY_ACKS_COMMAND else each
            for each in problems
        ),
    )
