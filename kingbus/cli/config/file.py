"""Loads the configuration file of this machine's node.

It also checks for `kingbus config check` whether a valid configuration would work on this machine, such as whether
data-dir is writable and the disk is large enough. The checks change nothing.
"""

import os
import shutil
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from kingbus.base.errors import ConfigError, ConfigProblem
from kingbus.base.files import folder_exists
from kingbus.base.inputs.units import format_size
from kingbus.base.texts import format_count_with_noun
from kingbus.cli import features
from kingbus.cli.common.outcomes import UsageError
from kingbus.cli.common.output import print_stderr

if TYPE_CHECKING:
    from kingbus.daemon.config import Config


def load_config_or_print_problems(path: Path, *, joins: bool = False, as_start: bool = False) -> Config:
    """Load a configuration file. If it is invalid, print every problem and raise UsageError.

    With `as_start`, also check the secrets, certificates and directories, as a node's start does.
    """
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


def find_startup_problems(config: Config, *, joins: bool = False) -> Iterator[ConfigProblem]:
    """Yield the problems that would stop a node from starting although its configuration file is valid, such as an
    unreadable password file or a data-dir that is not a directory.
    """
    from kingbus.daemon.config.credentials import find_secret_loading_problems
    from kingbus.daemon.config.exposure import find_exposure_problems
    from kingbus.daemon.configured.initial import find_source_config_problems

    problems = find_secret_loading_problems(config, os.environ)
    yield from problems
    for find in features.registered().config_problems:
        yield from find(config, problems)
    yield from find_source_config_problems(config)
    yield from find_exposure_problems(config, joins=joins)
    for key, path in (("data-dir", config.data_dir), ("log-dir", config.log_dir)):
        if path is not None and not folder_exists(place := _nearest_existing_path(path)):
            yield ConfigProblem(key=key, message=f"{place} is not a directory")


def _nearest_existing_path(path: Path) -> Path:
    return next(each for each in (path, *path.absolute().parents) if os.path.lexists(each))


def find_machine_specific_warnings(config: Config, *, joins: bool = False) -> Iterator[str]:
    """Yield warnings about settings that are valid but probably wrong on this machine: an unwritable directory, a
    `reserve-data-size` larger than the disk, or a missing `initial-cluster`.
    """
    for key, path in (("data-dir", config.data_dir), ("log-dir", config.log_dir)):
        place = _nearest_existing_path(path) if path is not None else None
        if place is not None and not os.access(place, os.W_OK | os.X_OK):
            yield f"{key}: this user cannot write to {place}; the node's user must be able to"
    room = _available_disk_bytes(config.data_dir)
    if room is not None and config.reserve_data_size > room:
        yield (
            f"reserve-data-size: {format_size(config.reserve_data_size)}, but the disk of data-dir "
            f"has space for {format_size(room)}, and will be full before old files are purged"
        )
    begins = config.initial_cluster_state == "new" and not joins and not _data_dir_has_member(config)
    if begins and not config.initial_cluster and not config.peer_url.address.is_loopback:
        yield (
            "initial-cluster: not given, so this node starts a new cluster by itself; for one "
            "cluster of several nodes list them all, or add this one with kingbus join"
        )


def _data_dir_has_member(config: Config) -> bool:
    from kingbus.cluster.storage.layout import IDENTITY_FILE

    return os.path.lexists(config.data_dir / IDENTITY_FILE)


def _available_disk_bytes(data_dir: Path) -> int | None:
    """Return the disk space available to the node: the free bytes plus those that data-dir already uses. Return None if
    that is unknown.
    """
    try:
        free = shutil.disk_usage(_nearest_existing_path(data_dir)).free
    except OSError:
        return None
    held = 0
    for folder, _, names in os.walk(data_dir):
        for name in names:
            try:
                held += (Path(folder) / name).stat().st_blocks * 512
            except OSError:
                continue  # Skip a file that a running node has purged in the meantime.
    return free + held
