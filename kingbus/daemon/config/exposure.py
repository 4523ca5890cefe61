"""Decides what a node must have before it listens at an address that other machines can reach.

These rules are for a node that starts. Commands that only read its file do not apply them.
"""

import os
from collections.abc import Iterator

from kingbus.base.errors import ConfigProblem
from kingbus.cluster.storage.layout import CLUSTER_KEY_FILE
from kingbus.daemon.config.model import Config


def find_exposure_problems(config: Config, *, joins: bool = False) -> Iterator[ConfigProblem]:
    """Yield a problem for each port at which the network could read secrets, or pose as a member."""
    address = config.admin_listen_address
    if not (config.admin_url.is_https or address.is_loopback or config.auth.insecure):
        yield ConfigProblem(
            key="admin-url",
            message="http:// would carry logins, the source's password and the log in clear text. Write "
            f"https://{address}, for which the cluster issues the certificate; clients of this port and of "
            "metrics-addr then need https too. To accept clear text, set auth.insecure: true",
        )
    # A node that joins gets the key with its token, and one that founds a cluster alone has nobody to trust.
    gets_key = joins or config.founds_alone
    has_key = config.cluster_key_file is not None or os.path.lexists(config.data_dir / CLUSTER_KEY_FILE)
    if needs_proven_members(config) and not (has_key or gets_key):
        yield ConfigProblem(
            key="cluster-key-file",
            message="is needed, or this node would take whoever answers for a member. Give every member the same file "
            f"with mode 0600: a copy of {CLUSTER_KEY_FILE} from a member's data-dir if the cluster has run, and "
            "otherwise a new key from `openssl rand -hex 32`. If this node has run before, mount its data volume",
        )


def needs_proven_members(config: Config) -> bool:
    """Tell whether the peer port is on the network, so that only the cluster key can show who is a member."""
    return _checks_members(config) and not config.peer_url.address.is_loopback


def needs_own_user_at_peer_port(config: Config) -> bool:
    """Tell whether the peer port is on loopback, where a member without a certificate must be of the node's user."""
    return _checks_members(config) and config.peer_url.address.is_loopback


def needs_certificates_from_start(config: Config) -> bool:
    """Tell whether members must show certificates before the log says so."""
    return config.peer_tls.mode == "required" or (needs_proven_members(config) and config.cluster_key_file is not None)


def _checks_members(config: Config) -> bool:
    return config.peer_tls.mode != "disabled" and not config.auth.insecure
