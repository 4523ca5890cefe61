"""Which authority a cluster has at present, for commands that cannot read a running node's log.

The cluster key alone does not say how often `ca rotate` has run, so a node notes that in its data
directory. Nodes never read the note: without it, commands assume the first generation.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

from kingbus.authority import Trust
from kingbus.durable_files import replace_file
from kingbus.secrets import ClusterSecret

NOTE_FILE: Final = "authority"


def note_trust(directory: Path, trust: Trust) -> None:
    """Write the note. Raises OSError. Blocks."""
    text = f"{trust.secret.key_id} {trust.generation}\n"
    replace_file(directory / NOTE_FILE, text.encode(), mode=0o640)


def noted_trust(directory: Path, secret: ClusterSecret) -> Trust:
    """What the node of this directory trusted when it last ran. Blocks."""
    with suppress(OSError, ValueError):
        key_id, generation = (directory / NOTE_FILE).read_text().split()
        if (present := secret.chosen(key_id)) is not None:
            coming = secret if present != secret else None
            return Trust(secret=present, generation=int(generation), next_secret=coming)
    return Trust(secret=secret)
