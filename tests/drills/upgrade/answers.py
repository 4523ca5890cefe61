"""The keys of a program's answers: of its routes, its `/openapi.json` and its `--json` commands.

The same questions are asked before and after the upgrade. A GET route or a `--json` command of the release that has no
question here is a violation. The replies of other routes are compared as the commands print them, and as
`/openapi.json` describes them. `recover run` is aimed at a live replica, so only the keys of its refusal are compared.
"""

import itertools
import json
import re
import shlex
import shutil
import socket
import subprocess
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import Any

import httpx

from tests.drills.upgrade.keys import example_of, paths_of
from tests.drills.upgrade.sites import Site, address
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER
from tests.support.processes import Program
from tests.support.raw_reader import RawReader
from tests.support.servers import ADMIN_USER, REPLICATION_USER
from tests.support.waiting import wait_for

_NOT_JSON = {"/", "/docs", "/metrics", "/binlog/content"}
_QUERIES = {
    "/binlog/events": "file={file}",
    "/binlog/find": "table=payroll.t",
    "/binlog/purge": "to={file}",
    "/binlog/ranges": "file={file}&ranges=4-{second}",
    "/binlog/since": "file={file}&position=4",
    "/binlog/syncer/candidates": "to={standby}",
    "/members/storage": "name={member}",
    "/members/storage/hash": "name={member}&from_index={index}&through_index={index}",
    "/members/storage/state": "name={member}&index={index}",
    "/storage/hash": "from_index={index}&through_index={index}",
    "/storage/state": "index={index}",
}
_MAKING = """
user create ana --role read
user set ana --new-password
token create
backup note nightly --gtids {gtid}
recover begin --after {gtid}
ca issue ana-{turn} --to {place}/ana.pem
ca issue bob-{turn} --to {place}/bob.pem
ca revoke ana-{turn}
channel add spare
"""
_LOOKING = """
status
doctor
audit
events
member list
user list
token list
backup list
channel list
instance list
instance verify {replica} --as {admin_user}
recover list
ca show
ca issued
ca revoked
server status
server check --user {listener_user}
source status
source check {source}
cluster scrub
cluster upgrade-check
archive list
archive status
archive verify
archive keys --config {config}
binlog list
binlog events {file}
binlog find --table payroll.t
binlog export --until {file} --to {place}/files
archive import {place}/files --to {place}/imported
recover plan --backup-gtids '' --after {gtid}
recover run --target mysql://{admin_user}@{replica} --after {gtid}
recover undo {gtid} --target {target}
storage restore --from {archive} --config {config} --data-dir {place}/restored
"""
_ENDING = """
user drop ana
backup forget nightly
binlog purge --to {file} --yes
source candidates
key rotate
ca revoke bob-{turn}
ca rotate --force
"""


class Answers:
    """`run` runs the program's command; `commands` are those of the release that take `--json`."""

    def __init__(
        self,
        site: Site,
        program: Program,
        run: Callable[..., subprocess.CompletedProcess[str]],
        commands: set[str],
        turn: str,
    ) -> None:
        self.paths: dict[str, set[str]] = defaultdict(set)
        self.failures: list[str] = []
        self._site, self._program, self._run, self._commands = site, program, run, commands
        place = site.directory / turn
        (place / "imported").mkdir(parents=True)
        file = site.asked.get("/binlog/files")[0]["name"]
        self._words = {
            "turn": turn,
            "place": place,
            "file": file,
            "second": site.asked.get(f"/binlog/events?file={file}")[0]["end_position"],
            "gtid": site.commit("INSERT INTO shop.documents () VALUES ()"),
            "source": f"mysql://{REPLICATION_USER}@{address(site.source)}",
            "standby": address(site.standby),
            "replica": address(site.replica),
            "admin_user": ADMIN_USER,
            "target": site.target(),
            "listener_user": LISTENER_USER,
            "archive": site.archive,
            "config": site.asked.config_file,
            "member": site.asked.name,
        }

    def collect(self) -> None:
        """Ask everything while the lists have entries, and take away again what was made."""
        node = self._site.asked
        self._leave_a_replica_away()
        made = self._ask_all(_MAKING)
        self._ask_routes()
        self._ask_all(_LOOKING)
        self._ask(f"token revoke {made['token create']['id']}")
        node.ask("DELETE", "/recoveries", {"name": made["recover begin"]["name"]})
        node.request("DELETE", "/channels", {"name": "spare"})
        with self._site.switched_by_hand():
            self._ask("source failover --to {standby}", repeats=True)
        self._ask_all(_ENDING)
        self._change_members()
        # Its bodies are those of whatever was requested lately.
        for name in self.paths.keys() & {"audit", "GET /audit"}:
            self.paths[name] = {path for path in self.paths[name] if not re.search(r"\.body\W", path)}
        self.failures += [f"{name}: not asked" for name in self._commands - self.paths.keys()]

    def _leave_a_replica_away(self) -> None:
        node = self._site.asked
        uuid = "00000000-0000-4000-8000-000000000057"
        with RawReader(
            port=node.listen_port, user=LISTENER_USER, password=LISTENER_PASSWORD, replica_uuid=uuid
        ) as reader:
            wait_for(lambda: reader.seen.heartbeats or reader.seen.transactions, what="a dump")

    def _ask_all(self, lines: str) -> dict[str, Any]:
        answers = (self._ask(line) for line in lines.strip().splitlines())
        return dict(answer for answer in answers if answer)

    def _ask(self, line: str, *, repeats: bool = False) -> tuple[str, Any] | None:
        """None if the release lacks the command, or it has printed no JSON."""
        words = shlex.split(line.format_map(self._words))
        name = words[0] if words[0] in self._commands else " ".join(words[:2])
        if name not in self._commands:
            return None

        def ask() -> list[subprocess.CompletedProcess[str]]:
            done = self._run(*words, "--json")
            assert done.stdout or not repeats, done.stderr
            return [done]

        [done] = wait_for(ask, what=line, seconds=60, tolerate=(AssertionError,))
        try:
            answer = json.loads(done.stdout)
        except ValueError:
            self.paths[name].add("")
            self.failures.append(f"{name}: {done.stderr.strip() or done.stdout}")
            return None
        self.paths[name].update(paths_of(answer))
        return name, answer

    def _ask_routes(self) -> None:
        with httpx.Client(base_url=self._site.asked.admin_url, trust_env=False, timeout=60) as api:
            described = api.get("/openapi.json").json()
            models = described["components"]["schemas"]
            for path, methods in described["paths"].items():
                for method, route in methods.items():
                    content = route["responses"].get("200", {}).get("content", {})
                    schema = content.get("application/json", {}).get("schema", {})
                    found = self.paths[f"{method.upper()} {path} in /openapi.json"]
                    found.update(*map(paths_of, example_of(schema, models)))
                if "get" in methods and path not in _NOT_JSON and "{" not in path:
                    wait_for(partial(self._get, api, path), what=f"GET {path}")

    def _get(self, api: httpx.Client, path: str) -> bool:
        """False if the node has passed the index that was asked for."""
        query = _QUERIES.get(path, "")
        index = self._site.asked.status()["applied_index"] if "{index}" in query else 0
        query = query.format(index=index, **self._words)
        with api.stream("GET", f"{path}?{query}") as reply:
            lines = reply.iter_lines()
            if path == "/live":  # it never ends
                events = (line[6:] for line in lines if line.startswith("data: "))
                lines = itertools.islice(events, 2)
            texts = list(lines)
        if index and reply.status_code == 410:
            return False
        if reply.status_code != 200:
            self.failures.append(f"GET {path}: {reply.status_code} {texts}")
        if path == "/binlog/find":  # only a search that takes long reports its progress
            texts = [text for text in texts if json.loads(text).keys() != {"read", "size"}]
        self.paths[f"GET {path}"].update(*(paths_of(json.loads(text)) for text in texts))
        return True

    def _change_members(self) -> None:
        """A fourth member comes and goes. Its directory serves the commands for stopped nodes."""
        cluster, name = self._site.cluster, f"extra-{self._words['turn']}"
        node = cluster.newcomer(name)
        node.use(self._program)
        self._ask(f"member add {name} --peer-url {node.peer_url} --learner")
        cluster.expect(node, self._site.asked.get("/members"))
        node.start()
        self._ask(f"member promote {name}", repeats=True)
        self._ask(f"member transfer-leader {cluster.followers()[0].name}", repeats=True)
        node.stop()
        cluster.nodes.remove(node)
        with socket.socket() as first, socket.socket() as second:  # taken, and never listening
            urls = []
            for port in (first, second):
                port.bind(("127.0.0.1", 0))
                urls.append(f"http://127.0.0.1:{port.getsockname()[1]}")
            self._ask(f"member update {name} --peer-url {urls[0]}", repeats=True)
            self._ask(f"member replace {name} {name}-next --peer-url {urls[1]}", repeats=True)
            self._ask(f"member remove {name}-next", repeats=True)
            self._ask(f"member add {name}-last --peer-url {urls[0]} --learner", repeats=True)
            self._ask(f"member keep {' '.join(each.name for each in cluster)}", repeats=True)
        self._ask(f"storage verify --data-dir {node.data_dir}")
        self._ask(f"storage recover --force-new-cluster --data-dir {node.data_dir} --yes-i-am {name}")
        shutil.rmtree(node.data_dir)
