"""Loads the configuration file of this machine's node."""

from pathlib import Path
from typing import TYPE_CHECKING

from kingbus.cli.common.errors import UsageError
from kingbus.cli.common.output import complain
from kingbus.errors import ConfigError
from kingbus.texts import counted

if TYPE_CHECKING:
    from kingbus.config import Config


def load(path: Path, *, joins: bool = False, as_start: bool = False) -> "Config":
    """The configuration; prints every problem before it raises UsageError.

    `as_start` also checks what a start would: secrets, certificates and directories.
    """
    from kingbus import config
    from kingbus.cli.config.checks import start_problems

    check = start_problems if as_start else None
    try:
        return config.load(path, joins=joins, check=check)
    except ConfigError as error:
        for problem in error.problems:
            complain(str(problem) if problem.key == str(path) else f"{path}: {problem}")
        count = len(error.problems)
        raise UsageError(f"{path}: {counted(count, 'problem')} in the configuration") from None


def key_file_of(config: "Config") -> Path:
    """The file with the node's cluster key."""
    from kingbus.storage.layout import KEY_FILE

    return config.cluster_key_file or config.data_dir / KEY_FILE
