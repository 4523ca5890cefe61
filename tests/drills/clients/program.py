"""The run that fills the table of clients; `scripts/drill clients --help` has its method.

Knows which clients there are and in what order they are tried; how each is tried is in `readers`, `replicas`, `tools`,
`singer` and `mydumper`.
"""

import fnmatch
import functools
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from tests.drills.clients import mydumper, singer, statements
from tests.drills.clients.readers import READERS, READERS_OF_MARIADB, Reader, try_reader
from tests.drills.clients.replicas import (
    LTS_REPLICA,
    MARIADB_OF_MYSQL,
    MARIADB_REPLICA,
    MODERN_REPLICA,
    MYSQL_80_REPLICA,
    OLD_REPLICA,
    Replica,
    try_replica,
)
from tests.drills.clients.scene import Scene
from tests.drills.clients.statements import try_statements
from tests.drills.clients.table import Row
from tests.drills.clients.tools import MARIADB_BINLOG, MYSQLBINLOG, try_tool
from tests.support import servers
from tests.support.installations import MYSQL_80, Installation, MissingServerError
from tests.support.world import World

_began = time.monotonic()

HEADER = Path(__file__).with_name("page_header.txt").read_text()
"""The part of docs/clients.md that is written by hand."""

Trial = Callable[[Scene], Row]


def say(text: str) -> None:
    sys.stderr.write(f"clients: {time.monotonic() - _began:6.1f} s  {text}\n")
    sys.stderr.flush()


def scenes() -> list[tuple[Callable[[], Installation], list[tuple[str, str, Trial]]]]:
    """The sources, each with the clients that are tried behind it: name, title and trial."""
    readers, readers_of_mariadb = (
        [(each.name, each.title, functools.partial(_read, each)) for each in group]
        for group in (READERS, READERS_OF_MARIADB)
    )
    mysqlbinlog, mariadb_binlog = (
        (tool.name, tool.title, lambda scene, each=tool: try_tool(each, scene, say))
        for tool in (MYSQLBINLOG, MARIADB_BINLOG)
    )
    connector_j = (statements.NAME, statements.TITLE, lambda scene: try_statements(scene, say))
    tap, tap_of_mariadb = (
        (name, singer.title(is_mariadb=is_mariadb), lambda scene: singer.try_tap(scene, say))
        for name, is_mariadb in ((singer.NAME, False), (f"{singer.NAME}-of-mariadb", True))
    )
    dumper = (mydumper.NAME, mydumper.TITLE, lambda scene: mydumper.try_mydumper(scene, say))
    return [
        (servers.modern, [mysqlbinlog, _replica(MODERN_REPLICA), connector_j]),
        (servers.modern, readers),
        (lambda: servers.release(MYSQL_80), [_replica(LTS_REPLICA), _replica(MYSQL_80_REPLICA)]),
        (servers.old, [_replica(OLD_REPLICA), _replica(MARIADB_OF_MYSQL)]),
        (servers.mariadb, [_replica(MARIADB_REPLICA), mariadb_binlog]),
        (servers.mariadb, readers_of_mariadb),
        (servers.modern, [tap]),
        (servers.mariadb, [tap_of_mariadb, dumper]),
    ]


def _replica(replica: Replica) -> tuple[str, str, Trial]:
    return replica.name, replica.title, lambda scene: try_replica(replica, scene, say)


def _read(reader: Reader, scene: Scene) -> Row:
    return try_reader(reader, scene, say)


def chosen_trials(
    patterns: Sequence[str] | None,
) -> Iterator[tuple[Callable[[], Installation], list[tuple[str, str, Trial]]]]:
    for find, trials in scenes():
        wanted = [
            trial for trial in trials if not patterns or any(fnmatch.fnmatch(trial[0], pattern) for pattern in patterns)
        ]
        if wanted:
            yield find, wanted


def play(find: Callable[[], Installation], trials: Sequence[tuple[str, str, Trial]], rows: list[Row]) -> None:
    """One source and its cluster, and every client behind it in turn."""
    try:
        installation = find()
    except MissingServerError as error:
        rows += [Row(client=title, missing=str(error)) for _, title, _ in trials]
        return
    directory = Path(tempfile.mkdtemp(prefix="kingbus-clients-"))
    world = World(directory=directory, started=[])
    good = False
    began = len(rows)
    try:
        say(f"starting {installation.name} and three nodes in {directory}")
        readers = {reader.name for reader in (*READERS, *READERS_OF_MARIADB)}
        scene = Scene(world, installation, old_tables=trials[0][0] in readers)
        for name, _, trial in trials:
            say(name)
            rows.append(trial(scene))
        good = all(row.is_good for row in rows[began:])
    finally:
        world.end()
        if good:
            shutil.rmtree(directory, ignore_errors=True)
        else:
            say(f"logs are in {directory}")
