"""Loads the configuration file of this machine's node."""

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from kingbus.base.errors import ConfigError
from kingbus.base.texts import format_count_with_noun
from kingbus.cli.common.errors import UsageError
from kingbus.cli.common.output import print_stderr

if TYPE_CHECKING:
    from kingbus.daemon.config import Config


def load_config_or_print_problems(path: Path, *, joins: bool = False, as_start: bool = False) -> Config:
    """Load a configuration file. If it is invalid, print every problem and raise UsageError.

    With `as_start`, also check the secrets, certificates and directories, as a node's start does.
    """
    from kingbus.cli.config.checks import find_startup_problems
    from kingbus.daemon import config

    check = partial(find_startup_problems, joins=joins) if as_start else None
    try:
        return config.load(path, joins=joins, check=check)
    except ConfigError as error:
        for problem in error.problems:
            print_stderr(str(problem) if problem.key == str(path) else f"{path}: {problem}")
        count = len(error.problems)
        raise UsageError(f"{path}: {format_count_with_noun(count, 'problem')} in the configuration") from None


def cluster_key_file_path(config: Config) -> Path:
    """Return the path of the file with the node's cluster key."""
    from kingbus.cluster.storage.layout import CLUSTER_KEY_FILE

    return config.cluster_key_file or config.data_dir / CLUSTER_KEY_FILE
