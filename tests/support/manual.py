"""The pages for operators, followed to the letter: each of their machines is an address here.

Only names, addresses, files, passwords and GTIDs are replaced by those of the test. On the manual's site, db1 is both a
database server and a node. `at_servers` replaces the first, and `Machines.fitted` the second.
"""

import json
import os
import re
import shlex
import subprocess
import sys
import textwrap
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from tests.support import installations, processes
from tests.support.installations import REPOSITORY
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, REPLICATION_PASSWORD, REPLICATION_USER, MySQLServer
from tests.support.waiting import slowdown, wait_for

PAGES = REPOSITORY / "docs/operating"
REFERENCE = REPOSITORY / "docs/reference"
SECTIONS = {
    "program": ("installing.md", "Install the program"),
    "setup": ("get-started.md", "Set up a site"),
    "patch-day": ("changing-a-site.md", "Patch day"),
    "replacing": ("changing-a-site.md", "Replacing a machine"),
    "adding": ("changing-a-site.md", "Adding a machine"),
    "retiring": ("changing-a-site.md", "Retiring a machine"),
    "new-secrets": ("changing-a-site.md", "New secrets"),
    "site-upgrade": ("changing-a-site.md", "Upgrading"),
    "lost-folder": ("changing-a-site.md", "A lost folder"),
    "relay-account": ("one-node.md", "The relay's account"),
    "one-node": ("one-node.md", "Run the node"),
    "relay-setup": ("three-nodes.md", "Set up a relay"),
    "relay-replacing": ("three-nodes.md", "Replacing a machine"),
    "relay-new-secrets": ("three-nodes.md", "New secrets"),
    "relay-to-failover": ("three-nodes.md", "Going on to automatic failover"),
    "trial": ("trial.md", "Three nodes on one machine"),
    "quickstart": ("by-hand.md", "Quickstart"),
    "install": ("by-hand.md", "Installation"),
    "compose": ("compose.md", "With Docker Compose"),
    "chart": ("kubernetes.md", "With Helm"),
    "kubernetes": ("kubernetes.md", "Without Helm"),
    "pod-drain": ("kubernetes-repairs.md", "Draining a host"),
    "manifest-repairs": ("kubernetes-repairs.md", "With the manifest"),
    "dead-host": ("kubernetes-repairs.md", "A dead host"),
    "lost-pods": ("kubernetes-repairs.md", "A lost majority of pods"),
    "restore-in-pod": ("kubernetes-repairs.md", "Restoring the archive"),
    "configuration": ("configuration.md", "Configuring a node"),
    "cli": ("configuration.md", "Using the command line"),
    "uninstall": ("removal.md", "Taking kingbus out"),
    "sources": ("sources.md", "Preparing a source"),
    "other-sources": ("other-sources.md", "Other sources"),
    "gtids-on": ("primary-changes.md", "Switching GTIDs on"),
    "semi-sync": ("semi-sync.md", "Semi-sync"),
    "reserved-connection": ("../reference/semi-sync.md", "When the source has no free connection"),
    "mariadb": ("sources.md", "MariaDB"),
    "login-tokens": ("login-tokens.md", "Tokens of Amazon RDS"),
    "channels": ("sources.md", "Several sources in one cluster"),
    "replica-user": ("replicas.md", "A user for replicas"),
    "replicas": ("replicas.md", "Attaching replicas"),
    "source-tls": ("../reference/tls.md", "The source"),
    "fixed-list": ("../reference/replicas.md", "A fixed list"),
    "scaling": ("replicas.md", "Scaling"),
    "cdc": ("cdc.md", "Attaching a connector"),
    "moving-out": ("moving-readers.md", "Moving out"),
    "table-filters": ("table-filters.md", "Table filters"),
    "tools": ("tools.md", "Tools that watch replicas"),
    "promotion": ("promotion.md", "Promoting a replica"),
    "rejoin": ("promotion.md", "Rejoining a former source"),
    "seed": ("making-replicas.md", "Making a replica"),
    "copy-accounts": ("making-replicas.md", "The applications' accounts"),
    "guard": ("by-hand.md", "Setting up guards"),
    "priorities": ("automatic-failover.md", "Priorities"),
    "incident": ("incident.md", "Where to run the commands"),
    "source-failover": ("by-hand.md", "Source failover"),
    "gaps": ("repairing-history.md", "Gaps and stray transactions"),
    "readiness": ("checklist.md", "The readiness check"),
    "verify": ("verify.md", "Run a comparison"),
    "binlog-files": ("finding.md", "Searching, exporting and purging binlog files"),
    "undo": ("undo.md", "Undoing a mistake"),
    "restored-source": ("recovery.md", "Making the restored server the source"),
    "recovery": ("recovery.md", "Point-in-time recovery"),
    "archive": ("archive.md", "Keeping an archive"),
    "import": ("importing.md", "Starting from binlog files"),
    "members": ("members.md", "Changing the members"),
    "upgrading": ("upgrading.md", "Upgrading"),
    "newer-python": ("upgrading.md", "A newer Python"),
    "disaster": ("disasters.md", "Lost disks and lost majorities"),
    "security": ("security.md", "Securing a cluster"),
    "security-by-hand": ("by-hand.md", "Securing a cluster by hand"),
    "keys": ("security.md", "Changing the keys"),
    "passwords": ("security.md", "Changing passwords"),
    "monitoring": ("monitoring.md", "Watching a cluster"),
    "troubleshooting": ("monitoring.md", "Troubleshooting"),
    "admin-api": ("interfaces.md", "Using the admin API"),
    "sql": ("interfaces.md", "At a MySQL prompt"),
}
"""The chapter and the heading of each section. Tests follow a section as a page of its own."""
PASSWORD = REPLICATION_PASSWORD
"""Of the source's user and of the user `replica`, so that one file can have both."""
DBA = "dba"
"""The operator of the manual's site, who has an account at the servers and one at the relay."""

_PARTS = re.compile(r"^( *)```(\w*)\n(.*?)^\1```$|((?:^ {4,}\S[^\n]*\n)+)", re.DOTALL | re.MULTILINE)
_TYPED = {
    "sh": re.compile(r"\s*(?:\$ |(?:\w+=\S+ )?(?:kingbus|mysql|curl|export|until|ssh) )"),
    "sql": re.compile(r"\s*CREATE "),
}
"""How an indented block begins that is no output."""
_LOOP = re.compile(r"^for (\w+) in ((?:db\d ?)+); do\s(.*?)[;\n] ?done$", re.DOTALL | re.MULTILINE)
_SSH = re.compile(r"""ssh (?:-t )?((?:db|relay)\d) ("?)sudo (?:runuser -u kingbus -- )?(.*)\2""")


def text_of(page: str) -> str:
    """One of `SECTIONS`, with its headings one level up."""
    chapter, heading = SECTIONS[page]
    _, found, rest = (PAGES / chapter).read_text().partition(f"\n## {heading}\n")
    assert found, f"{chapter} has no section {heading}"
    return f"# {heading}\n" + rest.partition("\n## ")[0].replace("\n###", "\n##")


def block(page: str, heading: str, language: str, number: int = 0) -> str:
    """One of the blocks under a heading."""
    section = page.partition(f"## {heading}\n")[2].partition("\n## ")[0]
    return re.findall(rf"```{language}\n(.*?)```", section, re.DOTALL)[number]


def typed_parts(page: str) -> list[tuple[str, str]]:
    """All that a page has people type, in order: `sh` or `sql`, and the text.

    Of a block with prompts, only what follows them.
    """
    found = []
    for _, language, fenced, indented in _PARTS.findall(page):
        kinds = [kind for kind, begin in _TYPED.items() if begin.match(indented)]
        for kind in kinds or [language]:
            if kind in _TYPED:
                lines = textwrap.dedent(fenced or indented).splitlines()
                after = [line[2:] for line in lines if line.startswith("$ ")]
                found.append((kind, "\n".join(after or lines)))
    return found


def login(server: MySQLServer) -> str:
    """Options of MySQL's clients."""
    return f"--host=127.0.0.1 --port={server.port} --user={ADMIN_USER} --password={ADMIN_PASSWORD}"


def at_servers(text: str, servers: Mapping[str, MySQLServer]) -> str:
    """Replace the database servers with these host names, and the site's accounts at any server."""
    for host, server in servers.items():
        text = text.replace(f"{host}:3306", f"{server.host}:{server.port}")
        text = text.replace(f"'{host}', SOURCE_PORT=3306", f"'{server.host}', SOURCE_PORT={server.port}")
        text = text.replace(f"--host={host} --user={DBA} -p", login(server))
    return text.replace(f"--as {DBA}", f"--as {ADMIN_USER}").replace("kingbus_relay", REPLICATION_USER)


def with_relay_password(text: str, password: str) -> str:
    """Give curl and mysql the operator's password at the relay, for which they would ask on a terminal."""
    text = text.replace(f"-u {DBA} -p", f"--user={DBA} --password={shlex.quote(password)}")
    return text.replace(f"-u {DBA} ", f"-u {DBA}:{shlex.quote(password)} ")


def commands_by_host(script: str) -> list[tuple[str, str]]:
    """Split a script into lines, each with the host at which `ssh HOST sudo` runs it.

    The host is empty for the operator's own machine. A loop over hosts is written out.
    """

    def written_out(loop: re.Match[str]) -> str:
        variable, hosts, body = loop.groups()
        return "\n".join(textwrap.dedent(body).replace(f"${variable}", host) for host in hosts.split())

    lines = _LOOP.sub(written_out, re.sub(r"\\\n *", "", script)).split("\n")
    return [(ssh[1], ssh[3]) if (ssh := _SSH.fullmatch(line)) else ("", line) for line in lines]


class Machines:
    """The machines db1 to db4, or 10.0.0.1 to 10.0.0.4, on which an operator has installed kingbus.

    `place` stands for /etc/kingbus and for the operator's home directory on each. The source is db1's server.
    """

    def __init__(self, place: Path, source: MySQLServer) -> None:
        self.place = place
        self._source = source
        self._started: dict[int, processes.Process] = {}
        (place / "bin").mkdir(parents=True)
        for name in ("mysql", "mysqldump"):
            program = place / "bin" / name
            program.write_text(f'#!/bin/sh\nexec {shlex.join(installations.tool(name))} "$@"\n')
            program.chmod(0o755)
        self._ports = {port: processes.free_port() for port in (9590, 9595, 3390)}
        self._words = {
            "10.0.0.9:3306": f"127.0.0.1:{source.port}",
            "10.0.0.": "127.0.0.",
            "/etc/kingbus": str(place),
            "/var/lib/kingbus": str(place / "data"),
        }

    @property
    def replica_port(self) -> int:
        """Where every node listens for replicas."""
        return self._ports[3390]

    def fitted(self, text: str) -> str:
        """With the names, addresses, directories and passwords of this test."""
        text = "\n".join(self._at_node(host, line) if host else line for host, line in commands_by_host(text))
        text = with_relay_password(at_servers(text, {"db1": self._source}), PASSWORD)
        for port, own in self._ports.items():
            text = re.sub(rf"(:|=|-P |', ){port}\b", rf"\g<1>{own}", text)
        text = re.sub(r"(?<!--host=)\bdb([1-4])\b(?!:3306)", r"127.0.0.\1", text)
        for shown, real in self._words.items():
            text = text.replace(shown, real)
        given = rf"\1_PASSWORD={PASSWORD}"
        return re.sub(r"(KINGBUS_(?:SOURCE|SERVER))_PASSWORD=(?:\.\.\.|…)", given, text)

    def _at_node(self, host: str, command: str) -> str:
        """Give a command the name, the configuration and the data directory of the node on this host."""
        number = host.removeprefix("db")
        command = command.replace(f"--yes-i-am {host}", f"--yes-i-am node{number}")
        command = command.replace("/kingbus.yaml", f"/node{number}.yaml")
        return command.replace("/var/lib/kingbus", f"{self.place}/data{number}")

    def add_site_logins(self) -> None:
        """Create the operator's account at the relay, and the files in which the manual's site keeps its logins."""
        (self.place / "site").mkdir()
        (self.place / "site/site.json").write_text(json.dumps({"relay": {"password": PASSWORD}}))
        self.typed(f"kingbus ca show > site/ca.pem; kingbus user create {DBA} --role admin --password-file pw")

    @property
    def environment(self) -> dict[str, str]:
        programs = f"{self.place}/bin:{Path(sys.executable).parent}"
        typed = {"KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD}  # There is no terminal to ask on.
        return {"HOME": str(self.place), "PATH": f"{programs}:{os.environ['PATH']}", **typed}

    def typed(self, script: str, *, codes: tuple[int, ...] = (0,)) -> str:
        """What the commands print; none fails, unless the last may end with another of `codes`."""
        assert not re.search(r"\b(?:ssh|systemctl) |\bdb\d:3306|--host=db", script), f"not for this machine:\n{script}"
        done = subprocess.run(
            ["bash", "-e", "-c", script],
            cwd=self.place,
            env={**processes.clean_environment(), **self.environment},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=180 * slowdown(),
        )
        assert done.returncode in codes, f"{script}\n{done.stdout}\n{done.stderr}"
        return done.stdout

    def configure(self, number: int, settings: Mapping[str, object]) -> None:
        """Write the file of a machine as the quickstart shows it, with more keys at its end."""
        own = self.fitted(block(text_of("quickstart"), "Three nodes", "yaml"))
        own = own.replace("name: node1", f"name: node{number}")
        own = re.sub(r"(-url: \S+127\.0\.0\.)1", rf"\g<1>{number}", own)
        own = own.replace(f"{self.place}/data", f"{self.place}/data{number}")
        if number > 3:
            own = re.sub("initial-cluster: .*\n", "", own)
        # Other machines have a loopback address of their own.
        own += f"metrics-addr: 127.0.0.1:{processes.free_port()}\n"
        own += "".join(f"{key}: {value}\n" for key, value in settings.items())
        (self.place / f"node{number}.yaml").write_text(own)

    def start(self, number: int, script: str) -> None:
        """Start a node by what is typed on its machine, and wait until it is ready."""
        log = self.place / f"node{number}.log"
        *before, command = script.strip().splitlines()
        self._started[number] = processes.start(
            ["bash", "-c", "\n".join([*before, f"exec {command}"])],
            log=log,
            environment=self.environment,
            directory=self.place,
        )
        wait_for(
            lambda: "\nready " in f"\n{log.read_text()}", what=f"node{number}", explain=lambda: processes.tail(log)
        )

    def stop(self) -> None:
        """End all nodes."""
        for process in self._started.values():
            process.terminate()
        for process in self._started.values():
            processes.stop(process, seconds=20)
        self._started.clear()


@contextmanager
def three_nodes(place: Path, source: MySQLServer, settings: Mapping[str, object] | None = None) -> Iterator[Machines]:
    """The cluster of the quickstart, which pulls from the source and serves replicas."""
    machines = Machines(place, source)
    page = machines.fitted(text_of("quickstart"))
    for number in range(1, 5):
        machines.configure(number, settings or {})
    (place / "kingbus.yaml").symlink_to("node1.yaml")  # as some pages call it
    (place / "pw").write_text(PASSWORD)
    (place / "replica.token").write_text(f"replica:{PASSWORD}\n")
    try:
        *secrets, run = block(page, "Three nodes", "sh").splitlines()
        machines.typed("\n".join(secrets))
        run = run.partition(" #")[0]
        for number in range(1, 4):
            machines.start(number, run.replace("node1", f"node{number}"))
        told = machines.typed(block(page, "Three nodes", "sh", 1))
        assert "3 of 3 members up" in told
        yield machines
    finally:
        machines.stop()


class Reader:
    """Types what some pages show, each from its beginning to its end.

    Words are replaced by those of the test, all of which must be there. A host name may stand for a server.
    """

    def __init__(self, machines: Machines, *pages: str) -> None:
        self._machines = machines
        self._left = {page: typed_parts(text_of(page)) for page in pages}

    def next(self, page: str, kind: str, words: Mapping[str, object] | None = None) -> str:
        """The next part of a page."""
        found, text = self._left[page].pop(0)
        assert found == kind, f"{page} goes on with\n{text}"
        servers = {}
        for shown, real in (words or {}).items():
            assert shown in text, f"{page} has no {shown} in\n{text}"
            if isinstance(real, MySQLServer):
                servers[shown] = real
            else:
                text = text.replace(shown, str(real))
        return self._machines.fitted(at_servers(text, servers))

    def typed(self, page: str, words: Mapping[str, object] | None = None, *, codes: tuple[int, ...] = (0,)) -> str:
        """What the next commands print."""
        return self._machines.typed(self.next(page, "sh", words), codes=codes)

    def statements(self, page: str, words: Mapping[str, object] | None = None) -> list[str]:
        """The next statements, one by one."""
        return statements(self.next(page, "sql", words))

    def assert_whole(self) -> None:
        """Nothing was left out."""
        assert {page: parts for page, parts in self._left.items() if parts} == {}


def statements(text: str) -> list[str]:
    """Those of an SQL block, without its comments."""
    return [each.strip() for each in re.sub(r"--.*", "", text).split(";") if each.strip()]


def account_statements(page: str, server: MySQLServer, password: str) -> list[str]:
    """Return the statements of a page's block for the server's flavor, with the password filled in."""
    flavor = "MariaDB" if "MariaDB" in server.value("SELECT VERSION()") else "MySQL"
    (text,) = (text for _, text in typed_parts(text_of(page)) if text.startswith(f"-- {flavor}"))
    return statements(text.replace("...", password).replace("…", password))
