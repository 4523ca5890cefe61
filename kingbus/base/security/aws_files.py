"""Notices changes of the AWS credentials and config files, which the SDK reads only once per session."""

import os
from pathlib import Path
from typing import Final

_AWS_CONFIG_FILE_DEFAULTS: Final = {
    "AWS_SHARED_CREDENTIALS_FILE": "~/.aws/credentials",
    "AWS_CONFIG_FILE": "~/.aws/config",
}


def stat_aws_config_files() -> list[tuple[int, ...]]:
    """Return the inode, size and change time of the AWS credentials and config files, so that the caller can detect
    when a file is written, replaced or removed.
    """
    versions: list[tuple[int, ...]] = []
    for variable, default in _AWS_CONFIG_FILE_DEFAULTS.items():
        try:
            found = Path(os.path.expandvars(os.environ.get(variable, default))).expanduser().stat()
        # `expanduser` raises RuntimeError if the user has no home directory.
        except OSError, RuntimeError:
            versions.append(())
        else:
            versions.append((found.st_ino, found.st_size, found.st_ctime_ns))
    return versions
