"""Records the cluster's current CA in a file, for commands that cannot read a running node's log.

The cluster key alone does not say how often `ca rotate` has run, so a node notes the generation in
its data directory. Nodes never read the note. Without the note, commands assume the first
generation.
"""

from contextlib import suppress
from pathlib import Path

from kingbus.durable_files import replace_file
from kingbus.security.authority import TrustedAuthorities
from kingbus.security.secrets import ClusterSecret


def write_ca_generation_file(path: Path, trust: TrustedAuthorities) -> None:
    """Write the current key id and CA generation to `path`. Raises OSError. Blocks."""
    text = f"{trust.secret.key_id} {trust.generation}\n"
    replace_file(path, text.encode(), mode=0o640)


def read_ca_generation_file(path: Path, secret: ClusterSecret) -> TrustedAuthorities:
    """Read which CA the node trusted when it last ran, or assume the first generation. Blocks."""
    with suppress(OSError, ValueError):
        key_id, generation = path.read_text().split()
        if (present := secret.with_current_key(key_id)) is not None:
            coming = secret if present != secret else None
            return TrustedAuthorities(
                secret=present, generation=int(generation), next_secret=coming
            )
    return TrustedAuthorities(secret=secret)
