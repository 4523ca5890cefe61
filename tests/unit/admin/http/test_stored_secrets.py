"""No request makes a node take the stored password to a server without a line in the audit log.

The requests are generated from the API's description and from the grammar of SQL: a server of the test's own is the
value of every parameter that takes text, whatever the parameter is meant for. The members have no Raft, but their
logins at that server are real.
"""

import contextlib
import functools
import json
from collections.abc import Callable, Iterator
from typing import Any, get_args

import httpx
import pytest

from kingbus.admin.common.audit import SIMILAR_AUDIT_LINES_PER_MINUTE_MAX
from kingbus.admin.http.access import AccessSettings
from kingbus.admin.http.app import create_app
from kingbus.admin.service.sql import AdminSqlStatementExecutor
from kingbus.base.pb.command_pb2 import Command, SourceChoice, SourceConfig, UserChanges
from kingbus.base.security.secrets import SOURCE_PASSWORD_CIPHER_CONTEXT, Secret
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.accounts.users import build_user_record
from kingbus.relay.replicas.connections import ReplicaStatus
from kingbus.relay.sql.admin_statements import CHANGE_SOURCE_OPTION_NAMES, AdminStatement
from kingbus.relay.sql.queries import execute_sql_statement
from kingbus.relay.sql.session import Session
from kingbus.relay.sql.statements import parse_sql_statement
from tests.support.admin.fakes import Pair
from tests.support.password_collector import PasswordCollector
from tests.support.replicas.served_properties import MemoryConnections, MemorySource

STORED = "stored-password"
SOURCE = "source.invalid:3306"
CANDIDATES = "/binlog/syncer/candidates"
RIGHTS = ("monitor", "replication", "operate", "admin")
ADMIN = {"authorization": "Bearer admin-token"}
OTHER_SITES = ({"origin": "http://other.invalid"}, {"sec-fetch-site": "cross-site"})
Schema = dict[str, Any]


@functools.cache
def _users() -> UserChanges:
    return UserChanges(users=[build_user_record(right, "password", (right,)) for right in RIGHTS])


class Scene:
    """Two members with a stored source, asked at the follower. Only `server` is really dialled."""

    def __init__(self, server: PasswordCollector) -> None:
        self.server, self.pair = server, Pair()
        self.state = self.pair.shared.state
        self._apply(Command(user_changes=_users()))
        self.reset()
        inquiry = self.pair.n1.receiver.inquiry
        pretend = inquiry._connect

        async def connect(address: str, **options: Any) -> Any:
            is_real = address == server.address
            return await (SourceConnection.open if is_real else pretend)(address, **options)

        inquiry._connect = connect
        access = AccessSettings(token=Secret("admin-token"), read_only_token=Secret("read-token"))
        self.app: Any = create_app(self.pair.n2.operations, version="1", access=access)

    def _apply(self, command: Command) -> None:
        self.pair.shared.index += 1
        self.state.apply(self.pair.shared.index, command)

    def reset(self) -> None:
        """The source as it was at first."""
        assert self.pair.secret is not None
        sealed = self.pair.secret.encrypt_text(STORED, SOURCE_PASSWORD_CIPHER_CONTEXT)
        config = SourceConfig(addresses=[SOURCE], user="repl", password=sealed)
        self._apply(Command(source_config=config))
        self.state.choice = SourceChoice(number=1, address=SOURCE)

    async def ask(self, method: str, path: str, headers: dict[str, str] = ADMIN, **options: Any) -> httpx.Response:
        transport = httpx.ASGITransport(app=self.app)
        async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1") as client:
            return await client.request(method, path, headers=headers, **options)

    @contextlib.contextmanager
    def watched(self, what: object) -> Iterator[Callable[[], bool]]:
        """Fails if the server is dialled and no new line names it; yields whether it was."""
        before = self.server.connections
        since = max((line.time for line in self.state.audit), default=0)
        self.pair.n2.operations.audit._same.clear()  # as in a new minute
        yield lambda: self.server.connections > before
        if self.server.connections > before:
            lines = [each.action + each.details for each in self.state.audit if each.time > since]
            assert any("127.0.0.1" in each and str(self.server.port) in each for each in lines), what
        self.reset()


@pytest.fixture
def scene(monkeypatch: pytest.MonkeyPatch) -> Iterator[Scene]:
    monkeypatch.setattr("kingbus.admin.http.page.routes.STREAM_SECONDS_MAX", 0)
    with PasswordCollector(tls=True) as server:
        yield Scene(server)


def filled(schema: Schema, text: str, schemas: Schema) -> Iterator[tuple[str, Any]]:
    """For each place in a value that takes text: its field, and the value with `text` there."""
    if "$ref" in schema:
        schema = schemas[schema["$ref"].rpartition("/")[2]]
    for each in schema.get("anyOf", ()):
        yield from filled(each, text, schemas)
    if schema.get("type") == "string" and "enum" not in schema:
        yield "", text
    if "items" in schema:
        yield from ((name, [value]) for name, value in filled(schema["items"], text, schemas))
    fields = schema.get("properties", {})
    others = {name: _plain(fields[name]) for name in schema.get("required", ())}
    for name, field in fields.items():
        yield from ((name, others | {name: value}) for _, value in filled(field, text, schemas))


def _plain(field: Schema) -> Any:
    return field.get("enum", [{"integer": 1, "boolean": False}.get(field.get("type", ""), "x")])[0]


def requests(description: Schema, text: str) -> Iterator[tuple[str, str, str, Schema]]:
    """Method, path, field and httpx's options, for each parameter of each route."""
    schemas = description["components"]["schemas"]
    for path, operations in description["paths"].items():
        for method, operation in operations.items():
            parameters = []
            for each in operation.get("parameters", ()):
                if each["in"] == "path":
                    yield method.upper(), path.format(**{each["name"]: text}), each["name"], {}
                else:
                    parameters.append(each)
            assert {each["in"] for each in parameters} <= {"query"}, "these are not generated yet"
            query = {
                "properties": {each["name"]: each["schema"] for each in parameters},
                "required": [each["name"] for each in parameters if each["required"]],
            }
            bodies = operation.get("requestBody", {}).get("content", {}).values()
            for place, schema in [("params", query), *(("json", e["schema"]) for e in bodies)]:
                for field, value in filled(schema, text, schemas):
                    yield method.upper(), path, field, {place: value}


async def test_only_operators_and_admins_can_send_the_stored_password_by_any_route(scene: Scene) -> None:
    """First as an administrator; what has dialled then is tried by everybody else."""
    description = (await scene.ask("GET", "/openapi.json")).json()
    dialling = []
    for text in (scene.server.address, f"http://{scene.server.address}"):
        for method, path, field, options in requests(description, text):
            with scene.watched((method, path, field)) as has_dialled:
                for site in OTHER_SITES:
                    reply = await scene.ask(method, path, ADMIN | site, **options)
                    is_probe = path in {"/health", "/ready"} or path.startswith("/primary/")
                    assert reply.status_code == 403 or is_probe, (path, site)
                assert not has_dialled()
                await scene.ask(method, path, **options)
                # An address may have been stored, to be used by the next request.
                await scene.ask("GET", CANDIDATES)
                if has_dialled():
                    dialling.append((method, path, field, options))
    assert scene.server.has(STORED)
    with scene.watched("the last") as has_dialled:
        reply = await scene.ask("GET", CANDIDATES, params={"to": scene.server.address})
        assert has_dialled(), f"a request has spoiled the scene for later ones: {reply.text}"
    rules = scene.app._rules
    assert {(method, path, field) for method, path, field, _ in dialling} == {
        (rule.method, rule.path, field)
        for rule in rules
        for field in rule.dials or ()
        if not rule.path.startswith("/members")  # Raft dials these, and sends no password
    }
    assert all(rule.role >= AdminApiRole.OPERATE for rule in rules if rule.dials is not None)
    scene = Scene(scene.server)  # the requests have changed members and users
    for method, path, field, options in dialling:
        for who in ("", "read-token", *(f"{right}:password" for right in RIGHTS)):
            headers = {"authorization": f"Bearer {who}"} if who else {}
            with scene.watched((method, path, field, who)) as has_dialled:
                reply = await scene.ask(method, path, headers, **options)
                await scene.ask("GET", CANDIDATES)
                assert has_dialled() == who.startswith(("operate", "admin")), (who, reply.text)


def statements(server: PasswordCollector) -> Iterator[str]:
    """Each kind of statement, with the address in each option."""
    address = f"SOURCE_HOST='127.0.0.1', SOURCE_PORT={server.port}"
    long = ", ".join(f"SOURCE_SSL_{name}='{'x' * 200}'" for name in ("CA", "CERT", "KEY"))
    yield f"CHANGE REPLICATION SOURCE TO {address}"
    yield f"CHANGE MASTER TO {long}, SOURCE_USER='{'u' * 32}', SOURCE_SSL=0, {address}"
    for option in sorted(CHANGE_SOURCE_OPTION_NAMES - {"IGNORE_SERVER_IDS"}):
        yield f"CHANGE REPLICATION SOURCE TO {option}='{server.address}'"
    yield f"START REPLICA FOR CHANNEL '{server.address}'"
    yield f"CREATE USER 'u'@'127.0.0.1' IDENTIFIED BY '{server.address}'"
    yield "FLUSH PRIVILEGES"


@pytest.mark.parametrize("right", RIGHTS)
async def test_only_operators_and_admins_can_send_the_stored_password_by_sql(scene: Scene, right: str) -> None:
    async def run(function: Callable[..., Any], *arguments: Any) -> Any:
        return function(*arguments)

    member = scene.pair.n2
    administration: Any = AdminSqlStatementExecutor(
        operations=member.operations,
        state=lambda: scene.state,
        own_receiver=member.receiver.status,
        own_users=list,
        users_applied=lambda: None,
        runner=run,
        cluster_users=lambda: scene.state.users,
    )
    properties = MemorySource(administration=administration)
    session = Session(thread_id=1, user=right, host="h", rights=frozenset({right}), properties=properties)
    kinds = set()
    for sql in statements(scene.server):
        with scene.watched(sql):
            for each in (sql, "START REPLICA"):
                with contextlib.suppress(MySQLError):
                    kinds.add(type(parse_sql_statement(each)))
                    await execute_sql_statement(each, session=session, connections=MemoryConnections())
    assert kinds == set(get_args(AdminStatement))
    assert scene.server.has(STORED) == (right in {"operate", "admin"})


async def test_the_source_password_is_sent_to_a_replica_only_with_send_password(scene: Scene) -> None:
    """It registers any address that it likes."""
    server = scene.server
    scene.pair.n2.listener.attached = [_registered(server)]
    listed = (await scene.ask("GET", CANDIDATES)).json()["data"]
    assert {each["mysql_addr"]: each["verdict"] for each in listed}[server.address] == "unchecked"
    # As a member of an earlier version asks.
    await scene.pair.n2.operations.forward("GET", CANDIDATES, {"replicas": [server.address]})
    assert not server.connections

    [found] = (await scene.ask("GET", CANDIDATES, params={"to": server.address})).json()["data"]
    assert (found["verdict"], found["code"]) == ("unchecked", "password-withheld")
    assert found["hint"].endswith(f"--to {server.address} --send-password")
    assert not server.has(STORED)
    await scene.ask("GET", CANDIDATES, params={"to": server.address, "send_password": True})
    assert server.has(STORED)


@pytest.mark.parametrize(
    ("headers", "is_script"),
    [
        ({"sec-fetch-site": "none"}, False),
        ({"user-agent": "Mozilla/5.0 (X11; Linux x86_64) Firefox/128.0"}, False),
        ({"user-agent": "Mozilla/5.0 (Windows NT 10.0) PowerShell/7.4.0"}, True),
    ],
)
async def test_a_cross_site_link_cannot_make_the_node_connect_to_a_server(
    scene: Scene, headers: dict[str, str], is_script: bool
) -> None:
    """A redirect from a link in a mail, and an image without Referer and fetch metadata."""
    named = {"to": scene.server.address, "send_password": True}
    reply = await scene.ask("GET", CANDIDATES, ADMIN | headers, params=named)
    assert reply.status_code == (200 if is_script else 403)
    assert bool(scene.server.connections) == is_script
    assert scene.server.address in scene.state.audit[-1].details
    assert (await scene.ask("GET", CANDIDATES, ADMIN | headers)).status_code == 200


async def test_audit_log_records_each_contacted_host_despite_rate_limits_and_truncation(scene: Scene) -> None:
    """Neither by many refusals before, nor by a long request."""
    address = scene.server.address
    with scene.watched("after refusals") as has_dialled:
        for _ in range(SIMILAR_AUDIT_LINES_PER_MINUTE_MAX + 1):
            await scene.ask("PUT", "/binlog/syncer/stop", json={"unknown": 1})
        await scene.ask("PUT", "/binlog/syncer/failover", json={"to": address})
        assert has_dialled()
    others = [f"{'h' * 60}.{'h' * 60}.invalid:{port}" for port in range(1, 16)]
    await scene.ask("PUT", "/binlog/syncer/config", json={"mysql_addrs": [address, *others]})
    assert json.loads(scene.state.audit[-1].details) == {"mysql_addrs": [address, *others]}


def _registered(server: PasswordCollector) -> ReplicaStatus:
    return ReplicaStatus(
        uuid="r1",
        server_id=7,
        host="127.0.0.1",
        port=server.port,
        state="",
        connect_time=1_700_000_000,
        last_gtid="",
        lag_bytes=0,
        lag_transactions=None,
        lag_seconds=0.0,
        heartbeat_period=None,
        bytes_until_cut_off=100,
        file="binlog.000001",
        position=4,
        thread_id=1,
        seen_as="r1",
    )
