"""Defines `NodeOptions`, which bundles everything that a node starts with: its configuration, credentials and
command-line arguments. Building the options reads only the credential files.
"""

import os
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from kingbus.base.errors import ConfigError, KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.daemon.config import Config
from kingbus.daemon.config.credentials import Credentials, read_credentials, stored_cluster_key_problems

if TYPE_CHECKING:
    from kingbus.daemon.startup.join import JoinArguments

NO_PEER_URL = "http://standalone.invalid:1"
"""A dummy `peer-url` that lets the configuration of a standalone node (`kingbus run --source`) pass validation. The
node replaces it with a generated URL when it starts.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeOptions:
    """Everything that a kingbus node is started with: its configuration, its credentials and its command-line choices.

    A `is_standalone` node has no peers, and takes free ports if the default ports are in use. `peer_listen_address` is
    the address of the peer port as given in peer-url, or None if there is no peer port. After a join, `config` has the
    peer-url that the cluster knows. `join_arguments` holds the arguments of `kingbus join`, if that command started the
    node.
    """

    config: Config
    credentials: Credentials
    is_standalone: bool = False
    peer_listen_address: Address | None = None
    join_arguments: JoinArguments | None = None
    config_file: Path | None = None
    """The file that `config` was read from, for commands in advice."""
    names_listen_address: bool = False
    """Whether a standalone node has `--listen`. Otherwise `server.addr` is a default, and a stored address stays."""


class StartRefusedError(KingbusError):
    """The node refuses to start because of its options or environment, such as an unwritable log-dir or `python -O`."""


def options_of(
    config: Config, *, standalone: bool = False, joining: JoinArguments | None = None, file: Path | None = None
) -> NodeOptions:
    """Build the options of a process, reading the credentials from files and the environment.

    Raises ConfigError, which lists every problem.
    """
    credentials, problems = read_credentials(config, os.environ)
    problems += stored_cluster_key_problems(config)
    if problems:
        raise ConfigError(problems)
    return NodeOptions(
        config=config,
        credentials=credentials,
        is_standalone=standalone,
        peer_listen_address=None if standalone else config.peer_url.address,
        join_arguments=joining,
        config_file=file,
    )
