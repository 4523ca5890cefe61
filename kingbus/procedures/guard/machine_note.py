"""Remembers that a guard runs on its node's machine, so that the guard of a clone notices that it does not.

If the node's address leads to the original also from the clone, the copy of the node cannot listen there and never
starts. Its guard would then find a healthy member, and `home` could not hold it back.
"""

import socket
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from kingbus.net import own_machine, resolver

MACHINE_NOTE_FILE: Final = "guard-machine"


def note_machine(directory: Path, url: str, *, admin_urls: Collection[str]) -> None:
    """Write the note if `url` is a member's own, and a network address of this machine. A floating one is no proof."""
    if url in admin_urls and any(own_machine.is_routable(ip) and _is_here(ip) for ip in _list_ips(url)):
        with suppress(OSError):
            (directory / MACHINE_NOTE_FILE).write_text(f"{url}\n", encoding="utf-8")


def explain_other_machine(directory: Path, url: str) -> str:
    """Return why the guard must wait if the note was written on another machine, and otherwise ""."""
    note = directory / MACHINE_NOTE_FILE
    try:
        is_noted = note.read_text(encoding="utf-8", errors="replace").strip() == url
    except OSError:
        return ""
    if not (is_noted and (ips := _list_ips(url))) or any(map(_is_here, ips)):
        return ""
    return (
        f"waiting, because this machine seems to be a clone: the guard used to run beside the node at {url}, which is "
        f"another machine's address now. On a clone, disable kingbus-guard. If the node has moved, delete {note}"
    )


def _list_ips(url: str) -> list[str]:
    return resolver.list_ips(urlsplit(url).hostname or "")


def _is_here(ip: str) -> bool:
    family = socket.AF_INET6 if ":" in ip else socket.AF_INET
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as unused:
        unused.bind((ip, 0))
        return True
    return False
