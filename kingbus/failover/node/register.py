"""How the feature `failover` joins a node."""


def register() -> None:
    """Add the feature to a node that starts."""
