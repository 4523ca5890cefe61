"""How `kingbus setup` joins a node."""

from kingbus.admin.service.additions import Additions
from kingbus.daemon.features import Feature, Node
from kingbus.setup.node.site_revision import SiteRevisionOperations


def register() -> Feature:
    return Feature(join=_join)


def _join(node: Node, add: Additions) -> None:
    add.subjects.append(SiteRevisionOperations(node=node.raft, relays=node.relays))
