"""Real processes that join with a token: nothing else is given to them."""

import stat
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from kingbus.admin.api.client import AdminApiError
from kingbus.admin.api.token_text import TokenText, new_secret
from kingbus.daemon.startup.join import JoinDiscoveryReply
from tests.support import skips
from tests.support.cluster import KingbusCluster, KingbusNode, run_kingbus
from tests.support.processes import free_port
from tests.support.scenes.member_tls import Capture
from tests.support.waiting import wait_for

SMALL = {"reserve-data-size": "64MB", "segment-size": "16MB"}
ADMIN_TOKEN = "admin-token-7c"


class Guarded:
    """A cluster of two whose admin APIs want a token, which the nodes that join do not have."""

    def __init__(self, directory: Path) -> None:
        self.file = directory / "admin.token"
        self.file.write_text(f"{ADMIN_TOKEN}\n")
        self.file.chmod(0o600)
        # Of two voters, one that stalls for an election timeout leaves no leader.
        settings = {**SMALL, "election-timeout": "2s", "auth": {"token-file": str(self.file)}}
        self.nodes = [KingbusNode(name, directory / name, settings=settings) for name in ("n1", "n2")]
        initial = ",".join(f"{each.name}={each.peer_url}" for each in self.nodes)
        for node in self.nodes:
            node.configure(initial_cluster=initial)
            node.launch()
        for node in self.nodes:
            node.wait_ready()
        self.via = self.nodes[1].admin_url
        wait_for(self.create, what="the first token")
        for node in self.nodes:
            wait_for((node.data_dir / "cluster.key").exists, what=f"the key on {node.name}")

    def command(self, *words: str) -> tuple[int, str]:
        """Exit code, and what was printed."""
        environment = {"KINGBUS_ADMIN": self.via, "KINGBUS_TOKEN_FILE": str(self.file)}
        ended = run_kingbus(*words, environment=environment)
        return ended.returncode, ended.stdout + ended.stderr

    def create(self, *words: str) -> str:
        """A new token; empty if there is none yet."""
        code, told = self.command("token", "create", *words)
        return "" if code else told.splitlines()[0]

    def members(self) -> list[str]:
        code, told = self.command("member", "list")
        assert code == 0, told
        return [line.split()[0] for line in told.splitlines()[1:]]


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Guarded]:
    made = Guarded(tmp_path_factory.mktemp("guarded"))
    yield made
    for node in made.nodes:
        node.kill9()


@pytest.fixture
def unshared(tmp_path: Path) -> Iterator[Guarded]:
    """For a test that leaves other keys and members behind."""
    made = Guarded(tmp_path)
    yield made
    for node in made.nodes:
        node.kill9()


def applied_index(node: KingbusNode) -> int:
    """Asked with the cluster's token, which the node has never been given."""
    headers = {"authorization": f"Bearer {ADMIN_TOKEN}"}
    reply = httpx.get(f"{node.admin_url}/status", headers=headers, trust_env=False, timeout=30)
    return int(reply.raise_for_status().json()["data"]["applied_index"])


def refused(node: KingbusNode, guarded: Guarded, token: str, *, code: int = 1) -> str:
    """The line with which a join ends."""
    node.launch(via=guarded.via, token=token)
    assert node.wait_end() == code, node.output()
    line = node.output().splitlines()[-1]
    node.kill9()
    assert line.startswith("kingbus: ")
    assert not node.data_dir.exists(), "it would look like a member's"
    return line


def test_node_joins_with_a_token_and_receives_the_cluster_key(guarded: Guarded, tmp_path: Path) -> None:
    """It gets the cluster key, readable by itself alone, also where the log is sealed with it, and is known at the
    address that it was seen at. The line is of no use to anybody else.
    """
    token = guarded.create("--learner")
    node = KingbusNode("n3", tmp_path / "n3", settings=SMALL)
    key = tmp_path / "given.key"
    node.configure(
        cluster_key_file=str(key),
        at_rest={"encrypt": "cluster-key"},
        peer_url=node.peer_url.replace("127.0.0.1", "0.0.0.0"),
    )
    try:
        ready = node.start(via=guarded.via, token=token)
        assert (ready["role"], ready["peer"]) == ("learner", node.peer_url)
        assert stat.S_IMODE(key.stat().st_mode) == 0o600
        assert key.read_text() == (guarded.nodes[0].data_dir / "cluster.key").read_text()
        assert node.request("POST", "/users", {"name": "x", "role": "admin"}).status == 401
        wait_for(lambda: applied_index(node) > 0, what="n3 to catch up")
        other = KingbusNode("n4", tmp_path / "n4", settings=SMALL)
        assert "was used by n3" in refused(other, guarded, token)
        # Killed and started in the same way: it is a member, and needs no token any more.
        node.kill9()
        node.start(via=guarded.via, token=token)
        assert node.request("GET", "/status").status == 401
    finally:
        node.kill9()
    assert guarded.command("member", "remove", "n3")[0] == 0


def test_replacement_for_a_member_that_joined_by_token_fetches_the_cluster_key(
    guarded: Guarded, tmp_path: Path
) -> None:
    """Added by its name alone, it asks the members for the cluster key."""
    first, second = (KingbusNode("n8", tmp_path / each, settings=SMALL) for each in ("a", "b"))
    members = [*guarded.nodes, second]
    second.configure(
        initial_cluster=",".join(f"{each.name}={each.peer_url}" for each in members), initial_cluster_state="existing"
    )
    try:
        first.start(via=guarded.via, token=guarded.create("--learner"))
        first.kill9()
        assert guarded.command("member", "remove", "n8")[0] == 0
        adds = ("member", "add", "n8", "--peer-url", second.peer_url, "--learner")
        assert guarded.command(*adds)[0] == 0
        second.start()
        wait_for((second.data_dir / "cluster.key").exists, what="the cluster key")
        for node in guarded.nodes:  # so that a restart during a snapshot lets nobody else in
            wait_for((node.data_dir / "peer-tls").exists, what="the note that TLS is required")
    finally:
        first.kill9()
        second.kill9()
    assert guarded.command("member", "remove", "n8")[0] == 0


def test_token_join_sends_neither_token_secret_nor_cluster_key_in_plaintext(guarded: Guarded, tmp_path: Path) -> None:
    """Neither the token's secret nor the cluster key, though the admin API speaks plain HTTP."""
    node = KingbusNode("n7", tmp_path / "n7", settings=SMALL)
    urls = [url for each in (*guarded.nodes, node) for url in (each.peer_url, each.admin_url)]
    try:
        capture = Capture({int(url.rpartition(":")[2]) for url in urls})
    except PermissionError:
        skips.lacks("no right to open packet sockets")
    try:
        with capture:
            token = TokenText.parse(guarded.create("--learner"))
            node.start(via=guarded.via, token=token.reveal())
            wait_for(lambda: capture.holds(token.id.encode()), what="the capture to see anything")
    finally:
        node.kill9()
    key = (guarded.nodes[0].data_dir / "cluster.key").read_text().strip()
    for secret in (token.secret.reveal().encode(), key.encode(), bytes.fromhex(key)):
        assert not capture.holds(secret)
    assert guarded.command("member", "remove", "n7")[0] == 0


def test_join_interrupted_by_a_crash_can_be_retried_with_the_same_token(guarded: Guarded, tmp_path: Path) -> None:
    """Added, and killed before it took part."""
    token = guarded.create("--learner")
    node = KingbusNode("n5", tmp_path / "n5", settings=SMALL)
    try:
        node.launch(via=guarded.via, token=token)
        wait_for(lambda: "n5" in guarded.members(), what="n5 to be added")
        node.kill9()
        node.start(via=guarded.via, token=token)
    finally:
        node.kill9()
    assert guarded.command("member", "remove", "n5")[0] == 0


def test_token_create_is_refused_when_peer_tls_is_disabled(tmp_path: Path) -> None:
    """It would send its key plainly. Without one a node joins there as ever."""
    settings = {**SMALL, "tls": {"peer": {"mode": "disabled"}}}
    with KingbusCluster(tmp_path, count=1, settings=settings) as cluster:
        refusal = cluster.nodes[0].command("token", "create")
        assert (refusal.returncode, "tls.peer.mode is disabled" in refusal.stderr) == (1, True)
        node = cluster.newcomer("n2")
        node.start(via=cluster.nodes[0].admin_url)
        cluster.wait_voter("n2")


def test_a_refused_token_join_changes_nothing(guarded: Guarded, tmp_path: Path) -> None:
    """Each with one line that says why."""
    before = guarded.members()
    node = KingbusNode("n6", tmp_path / "n6", settings=SMALL)
    revoked, expired = guarded.create(), guarded.create("--ttl", "1s")
    assert guarded.command("token", "revoke", TokenText.parse(revoked).id)[0] == 0
    assert "was revoked, or belongs to another cluster" in refused(node, guarded, revoked)
    wait_for(lambda: "expired" in guarded.command("token", "list")[1], what="the end of the token")
    assert "expired at" in refused(node, guarded, expired)
    assert "not a whole join token" in refused(node, guarded, revoked[:-1], code=2)
    with KingbusCluster(tmp_path / "other", count=1, settings=SMALL) as elsewhere:
        made = elsewhere.nodes[0].command("token", "create")
        theirs = made.stdout.strip()
        assert "belongs to another cluster" in refused(node, guarded, theirs)
        # Somebody who answers for the cluster does not get the secret.
        good = guarded.create().split("_")
        mixed = "_".join([good[0], theirs.split("_")[1], good[2]])
        assert "is not the one in the token" in refused(node, guarded, mixed)
    assert guarded.members() == before


def test_a_join_token_survives_ca_rotation_but_not_cluster_key_rotation(unshared: Guarded, tmp_path: Path) -> None:
    """It outlasts new certificates, but not a new cluster key."""
    guarded = unshared
    node, token = KingbusNode("n8", tmp_path / "n8", settings=SMALL), guarded.create("--learner")
    headers = {"authorization": f"Bearer {ADMIN_TOKEN}"}
    with httpx.Client(base_url=guarded.via, headers=headers, trust_env=False) as api:
        for _ in range(2):
            api.post("/cluster/ca/rotate").raise_for_status()
        try:
            node.start(via=guarded.via, token=token)
            wait_for(lambda: applied_index(node) > 0, what="n8 to catch up")
            node.kill9()
            node.start(via=guarded.via, token=token)
        finally:
            node.kill9()
        assert guarded.command("member", "remove", "n8")[0] == 0

        other, late = KingbusNode("n9", tmp_path / "n9", settings=SMALL), guarded.create()
        former = api.get("/authority").json()["data"]["fingerprint"]
        api.post("/cluster/key/rotate").raise_for_status()
        wait_for(lambda: api.get("/authority").json()["data"]["fingerprint"] != former, what="the change of the key")
        assert "was revoked" in refused(other, guarded, late)
        try:
            other.start(via=guarded.via, token=guarded.create("--learner"))
        finally:
            other.kill9()


@pytest.mark.parametrize("answer", [None, [], {}, {"cluster_id": "x"}, {"cluster_id": "1"}])
def test_a_reply_from_a_non_kingbus_server_at_the_admin_url_is_an_error(answer: object) -> None:
    class Api:
        url = f"http://127.0.0.1:{free_port()}"

        def post_join(self, *_: object) -> object:
            return answer

    token = TokenText(fingerprint="ab" * 32, secret=new_secret())
    with pytest.raises(AdminApiError, match="did not answer like a kingbus admin API"):
        JoinDiscoveryReply.fetch_from_admin_api(Api(), token)  # type: ignore[arg-type]
