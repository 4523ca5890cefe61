"""Stores in a file how often the cluster's certificate authority has been rotated (its generation), for commands that
cannot read a running node's Raft log.

The cluster key alone does not say how often `ca rotate` has run. A node writes the file in its data directory, and
never reads it. If the file is missing, commands assume generation 1.
"""

from contextlib import suppress
from pathlib import Path

from kingbus.base.durable_files import replace_file_atomically
from kingbus.base.security.authority import TrustedAuthorities
from kingbus.base.security.secrets import ClusterKeyring


def write_ca_generation_file(path: Path, trust: TrustedAuthorities) -> None:
    """Write the cluster key's id and the CA's rotation number to `path`, so that local commands can derive the current
    CA. Does blocking I/O, and raises OSError.
    """
    text = f"{trust.secret.key_id} {trust.generation}\n"
    replace_file_atomically(path, text.encode(), mode=0o640)


def read_ca_generation_file(path: Path, secret: ClusterKeyring) -> TrustedAuthorities:
    """Return the cluster CAs to trust, using the key id and CA rotation number that the node last wrote to `path`. If
    the file is unusable, assume that the CA was never rotated. Does blocking I/O.
    """
    with suppress(OSError, ValueError):
        key_id, generation = path.read_text().split()
        if (present := secret.with_current_key(key_id)) is not None:
            coming = secret if present != secret else None
            return TrustedAuthorities(secret=present, generation=int(generation), next_cluster_key=coming)
    return TrustedAuthorities(secret=secret)
