"""The run that fills the table of clients; `scripts/drill clients --help` has its method.

Knows which clients there are and in what order they are tried; how each is tried is in `readers`, `replicas`, `tools`,
`singer`, `mydumper` and `hardships`.
"""

import contextlib
import fnmatch
import functools
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from tests.drills.clients import hardships, mydumper, singer, statements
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
from tests.support.installations import MYSQL_9, MYSQL_80, Installation, MissingServerError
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


def is_chosen(name: str, patterns: Sequence[str] | None) -> bool:
    return not patterns or any(fnmatch.fnmatch(name, pattern) for pattern in patterns)


def chosen_trials(
    patterns: Sequence[str] | None,
) -> Iterator[tuple[Callable[[], Installation], list[tuple[str, str, Trial]]]]:
    for find, trials in scenes():
        wanted = [trial for trial in trials if is_chosen(trial[0], patterns)]
        if wanted:
            yield find, wanted


def play(find: Callable[[], Installation], trials: Sequence[tuple[str, str, Trial]], rows: list[Row]) -> None:
    """One source and its cluster, and every client behind it in turn."""
    try:
        installation = find()
    except MissingServerError as error:
        rows += [Row(client=title, missing=str(error)) for _, title, _ in trials]
        return
    began = len(rows)
    with _open_world(installation.name, lambda: all(row.is_good for row in rows[began:])) as world:
        readers = {reader.name for reader in (*READERS, *READERS_OF_MARIADB)}
        scene = Scene(world, installation, old_tables=trials[0][0] in readers)
        for name, _, trial in trials:
            say(name)
            rows.append(trial(scene))


def play_hardships(trials: Sequence[hardships.Trial]) -> None:
    """One source and its cluster for the trials with GTIDs, and one for those without."""
    for has_gtids in (True, False):
        if group := [trial for trial in trials if trial.has_gtids == has_gtids]:
            with _open_world(MYSQL_9, lambda group=group: all(trial.is_good for trial in group)) as world:
                hardships.play(world, group, say)


@contextlib.contextmanager
def _open_world(server: str, is_good: Callable[[], bool]) -> Iterator[World]:
    """Yield a new world, whose logs are kept unless all has gone well."""
    directory = Path(tempfile.mkdtemp(prefix="kingbus-clients-"))
    world = World(directory=directory, started=[])
    good = False
    try:
        say(f"starting {server} and three nodes in {directory}")
        yield world
        good = is_good()
    finally:
        world.end()
        if good:
            shutil.rmtree(directory, ignore_errors=True)
        else:
            say(f"logs are in {directory}")
