"""Run a cluster on this machine until it is interrupted, and print its addresses.

The directory keeps the nodes' data: started again with it, the cluster continues.
"""

import argparse
import signal
import sys
import threading
from collections.abc import Sequence
from pathlib import Path

from tests.support import processes
from tests.support.waiting import wait_for


def write_config(directory: Path, number: int, ports: list[int]) -> Path:
    """Of one node; `ports` has the admin API's of each node, and the next two are free too."""
    peers = ",".join(f"n{i}=http://127.0.0.1:{port + 1}" for i, port in enumerate(ports, 1))
    base = ports[number - 1]
    folder = directory / f"n{number}"
    folder.mkdir(parents=True, exist_ok=True)
    file = folder / "kingbus.yaml"
    file.write_text(
        f"name: n{number}\n"
        f"peer-url: http://127.0.0.1:{base + 1}\n"
        f"admin-url: http://127.0.0.1:{base}\n"
        f"metrics-addr: 127.0.0.1:{base + 2}\n"
        f"initial-cluster: {peers}\n"
        f"data-dir: {folder / 'data'}\n"
        "reserve-data-size: 2GB\n"
        "segment-size: 64MB\n"
    )
    return file


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    parser.add_argument("--directory", type=Path, default=Path("kingbus-cluster"))
    parser.add_argument("--nodes", type=int, default=3, choices=range(1, 8))
    parser.add_argument(
        "--first-port",
        type=int,
        default=9605,
        metavar="PORT",
        help="of the first node's admin API; the others follow in steps of ten (%(default)s)",
    )
    given = parser.parse_args(words)
    # The same at each run, so that a cluster that is run again is the same cluster.
    ports = [given.first_port + 10 * at for at in range(given.nodes)]
    directory = given.directory.resolve()
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    signal.signal(signal.SIGINT, lambda *_: stop.set())
    running = []
    try:
        for number in range(1, given.nodes + 1):
            config = write_config(directory, number, ports)
            log = config.parent / "kingbus.log"
            log.unlink(missing_ok=True)
            words = ["run", "--config", str(config)]
            running.append((f"n{number}", log, processes.start_kingbus(words, log=log)))
        for name, log, process in running:
            wait_for(
                lambda log=log, process=process: "ready name=" in log.read_text() or process.poll() is not None,
                what=f"{name} to be ready",
                explain=lambda log=log: processes.tail(log),
            )
            if process.poll() is not None:
                print(processes.tail(log), file=sys.stderr)
                return 1
        for port, (name, log, process) in zip(ports, running, strict=True):
            admin = f"http://127.0.0.1:{port}"
            print(f"{name}  pid {process.pid}  KINGBUS_ADMIN={admin}  log {log}", flush=True)
        while not stop.wait(1):
            ended = [name for name, _, process in running if process.poll() is not None]
            if len(ended) == len(running):
                print("all nodes have ended", file=sys.stderr)
                return 1
    finally:
        for _, _, process in running:
            process.terminate() if process.poll() is None else None
        for _, _, process in running:
            processes.stop(process, seconds=15)
    return 0
