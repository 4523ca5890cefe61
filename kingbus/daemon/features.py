"""The list of the features that join a node. Nothing else in a node's core names one."""

from importlib import import_module

FEATURES = (
    "kingbus.archive.node.register",
    "kingbus.recover.node.register",
    "kingbus.failover.node.register",
    "kingbus.setup.node.register",
)
"""The modules whose function `register` is called when a node starts."""


def load_features() -> None:
    """Let each feature register."""
    for name in FEATURES:
        import_module(name).register()
