"""A minimal configuration, and the problems of others."""

from kingbus.base.errors import ConfigError
from kingbus.daemon import config

MINIMAL = {"name": "n1", "peer-url": "http://127.0.0.1:5001", "data-dir": "/tmp/n1"}


def problems(**changes: object) -> dict[str, str]:
    """Key -> message of the minimal configuration with changes (`_` for `-`, None to remove)."""
    data = dict(MINIMAL) | {key.replace("_", "-"): value for key, value in changes.items()}
    try:
        config.parse({key: value for key, value in data.items() if value is not None})
    except ConfigError as error:
        return {problem.key: str(problem) for problem in error.problems}
    return {}
