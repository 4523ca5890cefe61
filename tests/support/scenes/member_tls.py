"""Captures traffic between members, and restarts them with other versions."""

import re
import socket
import subprocess
import sys
import threading
from functools import partial
from pathlib import Path
from typing import Self

from tests.support import skips
from tests.support.cluster import KingbusCluster, KingbusNode
from tests.support.first_releases import lend_system_calls
from tests.support.installations import REPOSITORY
from tests.support.processes import Program
from tests.support.waiting import wait_for

ETH_P_ALL = 3
_HYPERCORN = "hypercorn[trio]>=0.17,<0.19"
"""The first releases need it, and today's environment lacks it."""


class Capture:
    """All that goes to or from some ports of the loopback, by direction."""

    def __init__(self, ports: set[int]) -> None:
        self.seen: dict[tuple[int, int], bytearray] = {}
        self._ports = ports
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL))
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 20)
        self._socket.bind(("lo", 0))
        self._socket.settimeout(0.2)
        self._is_over = False
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over = True
        self._thread.join()
        self._socket.close()

    def _run(self) -> None:
        while not self._is_over:
            try:
                frame, (_, _, kind, *_) = self._socket.recvfrom(1 << 17)
            except TimeoutError:
                continue
            if kind == socket.PACKET_OUTGOING:  # each packet comes a second time, as received
                self._take(frame[14:])

    def _take(self, packet: bytes) -> None:
        if packet[0] >> 4 != 4 or packet[9] != socket.IPPROTO_TCP:
            return
        segment = packet[(packet[0] & 15) * 4 :]
        ends = int.from_bytes(segment[:2]), int.from_bytes(segment[2:4])
        if self._ports & set(ends):
            self.seen.setdefault(ends, bytearray()).extend(segment[(segment[12] >> 4) * 4 :])

    def holds(self, text: bytes) -> bool:
        return any(text in each for each in list(self.seen.values()))


def wait_required(cluster: KingbusCluster) -> None:
    """Until every member lets others in only with certificates."""
    for node in cluster.running:
        wait_for(
            partial(_requires_certificates, node), what=f"{node.name} to require certificates", explain=cluster.logs
        )


def tree_of(commit: str, directory: Path) -> Path:
    """The package as it was, unpacked."""
    skips.require_commit(commit)
    done = subprocess.run(["git", "-C", str(REPOSITORY), "archive", commit, "kingbus"], capture_output=True, check=True)
    directory.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x", "-C", str(directory)], input=done.stdout, check=True)
    lend_system_calls(directory)
    return directory


def program_of(commit: str, directory: Path) -> Program:
    """Unpack any commit, with the packages that it needs."""
    tree = tree_of(commit, directory)
    if any(re.search(rb"(?m)^\s*(from|import) hypercorn", each.read_bytes()) for each in tree.rglob("*.py")):
        command = ["pip", "install", "--quiet", "--target", str(tree), _HYPERCORN]
        done = subprocess.run([sys.executable, "-m", *command], capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
    return Program(tree=tree)


def restart(node: KingbusNode, program: Program) -> None:
    node.stop()
    node._program = program
    node.start()


def _requires_certificates(node: KingbusNode) -> bool:
    return node.metric("kingbus_peer_tls_required") == 1
