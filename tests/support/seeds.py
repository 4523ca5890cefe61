"""Runs `kingbus instance seed`, and stands in for ssh and the server's service manager."""

import os
import shlex
import subprocess
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

from tests.support import installations
from tests.support.cluster import run_kingbus
from tests.support.installations import MARIADB, MYSQL_57, REPOSITORY
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer


def seed(server: MySQLServer, *words: str, environment: Mapping[str, str]) -> subprocess.CompletedProcess[str]:
    """`words` follow the address. A server without CLONE gets a real copy command for COMMAND, or for no `--with`."""
    if copying := {MARIADB: backing_up, MYSQL_57: _dumping}.get(server.installation.name):
        words = words if "--with" in words else (*words, "--with", "COMMAND")
        words = tuple(copying(server) if word == "COMMAND" else word for word in words)
    command = ("instance", "seed", f"{server.host}:{server.port}", *words)
    return supervised(server, lambda: run_kingbus(*command, environment=environment, seconds=300))


def supervised[T](server: MySQLServer, work: Callable[[], T]) -> T:
    """Meanwhile, start the server after a clone, and stop or start it when the script asks."""
    with ThreadPoolExecutor(1) as thread:
        done = thread.submit(work)
        while not wait([done], timeout=0.05).done:
            if not (server.installation.name == MARIADB or server.is_running):
                server.kill9()  # only closes the connection
                server.start()
            for name, act in (("stop", server.kill9), ("start", server.start)):
                if (request := server.directory / name).exists():
                    act()
                    request.unlink()
    return done.result()


def _installed(words: Sequence[str], folder: Path) -> str:
    """Write a script for a program that reads `my.cnf` in the folder, unless told otherwise."""
    at, options = words.index("--no-defaults"), folder / "my.cnf"
    options.touch()
    own = shlex.quote(f"--defaults-file={options}")
    choice = f'case $1 in --no-defaults | --defaults-file*) ;; *) set -- {own} "$@" ;; esac'
    return f'{choice}\nexec {shlex.join(words[:at])} "$@" {shlex.join(words[at + 1 :])}'


def backing_up(server: MySQLServer, *, upgrades: bool = False) -> str:
    """The shipped script, with every host being this machine.

    The programs read `bin/my.cnf` in the server's directory. A login may open few files.
    `mariadb-upgrade` takes seconds, so it is there only with `upgrades`.
    """
    folder = server.directory / "bin"
    folder.mkdir(exist_ok=True)
    request = f'{shlex.quote(str(server.directory))}/"$1"'
    programs = {
        "here": 'ulimit -S -n 64; exec sh -c "$2"',
        "service": f'[ "$1" = show ] && exec echo {server.pid if server.is_running else 0}\n'
        f"touch {request}; while [ -e {request} ]; do sleep 0.05; done",
        "mariadb": _installed(installations.mariadb_tool("mariadb"), folder),
        "mariadb-backup": _installed(installations.mariadb_backup(), folder),
        "mbstream": f'exec {shlex.join(installations.mbstream())} "$@"',
    }
    if upgrades:
        programs["mariadb-upgrade"] = f'shift; exec {shlex.join(installations.mariadb_upgrade())} "$@"'
    for name, text in programs.items():
        (folder / name).write_text(f"#!/bin/sh\n{text}\n")
        (folder / name).chmod(0o755)
    settings = [f"PATH={folder}:{os.environ['PATH']}", f"SSH={folder}/here", f"TMPDIR={folder}"]
    settings.append(f"SYSTEMCTL={folder}/service")
    script = REPOSITORY / "conf/seed-mariadb.sh"
    return shlex.join(["env", *settings, str(script), str(server.data_dir)])


def upgrade(server: MySQLServer, *words: str) -> str:
    """Run `mariadb-upgrade` as Debian does after a start, and return its messages."""
    login = [f"--host={server.host}", f"--port={server.port}", f"--user={ADMIN_USER}", f"--password={ADMIN_PASSWORD}"]
    command = [*installations.mariadb_upgrade(), "--version-check", *login, *words]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=240, check=True).stdout


def _dumping(server: MySQLServer) -> str:
    """A user's own command: it drops the schemas, and loads a dump."""
    folder = installations.release_directory(server.installation.name) / "bin"
    login = f"--no-defaults --user={ADMIN_USER}"
    load = f"{folder}/mysql {login} -h $SEED_HOST -P $SEED_PORT"
    load += " --init-command='SET sql_log_bin = 0'"
    drops = (
        "SELECT CONCAT('DROP DATABASE ', schema_name, ';') FROM information_schema.schemata"
        " WHERE schema_name NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')"
    )
    return (
        f'export MYSQL_PWD=$KINGBUS_TARGET_PASSWORD; {load} -Ne "{drops}" | {load} && '
        f"{folder}/mysqldump {login} -h $DONOR_HOST -P $DONOR_PORT --all-databases"
        f" --lock-all-tables --default-character-set=utf8mb4 --hex-blob | {load}"
    )
