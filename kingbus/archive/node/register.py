"""How the feature `archive` joins a node."""


def register() -> None:
    """Add the feature to a node that starts."""
