"""Who may use what at a node's peer port: everybody who may come, with every method."""

import random
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

import kingbus
from kingbus.admin.files import storage
from kingbus.admin.journal import repairs
from kingbus.admin.keys import cluster_key
from kingbus.admin.members import join_tokens, stopping
from kingbus.admin.service import forwarding
from kingbus.admin.status import backlogs, cluster_status, history
from kingbus.archive.node import cleanup as reads
from kingbus.archive.node import refetch, sharing
from kingbus.base.membership.cluster import Cluster
from kingbus.base.security.authority import (
    MEMBER_ORGANIZATIONAL_UNIT,
    ClusterCertificateAuthority,
    MemberCertificateIdentity,
)
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.cluster.node.discovery import CLUSTER_INFO_RPC_METHOD, HEALTH_RPC_METHOD, fetch_cluster_info
from kingbus.daemon import authentication, duties, log_repairer
from kingbus.daemon.comparison import comparer
from kingbus.daemon.configured import file_offers
from kingbus.daemon.copy import calls
from kingbus.daemon.tls.peer_tls import PeerTlsConnector
from kingbus.relay.replicas.nodes import neighbours
from kingbus.relay.retention import replica_tracker
from kingbus.relay.source.reach import monitor as reach
from kingbus.relay.state.command import COMMAND_FORMAT_VERSION_MAX
from kingbus.transport.call import CallReply, call_url
from kingbus.transport.errors import HelloRefusedError, PeerUnreachableError
from kingbus.transport.tls import client_context
from kingbus.transport.transport import Transport
from tests.support.cluster import KingbusNode
from tests.support.issued import issue_to_client
from tests.support.processes import free_port
from tests.support.waiting import wait_for

KEY, OTHER_KEY = ClusterKeyring.generate_random_key(), ClusterKeyring.generate_random_key()
FOR_STRANGERS = {CLUSTER_INFO_RPC_METHOD, join_tokens.JOIN_RPC_METHOD, join_tokens.LISTED_JOIN_RPC_METHOD}
FOR_NEWCOMERS = {*FOR_STRANGERS, cluster_key.CLUSTER_KEY_RPC_METHOD, authentication.AUTH_CALL_METHOD}
"""A member that has never taken part may have no certificate yet."""
FOR_MEMBERS = {
    *FOR_NEWCOMERS,
    HEALTH_RPC_METHOD,
    calls.DONOR_STATUS_RPC_METHOD,
    calls.OFFER_FILES_RPC_METHOD,
    calls.READ_FILE_RPC_METHOD,
    calls.RELEASE_FILES_RPC_METHOD,
    neighbours.REPLICA_REPORT_RPC_METHOD,
    neighbours.DRAIN_RPC_METHOD,
    forwarding.FORWARD_RPC_METHOD,
    replica_tracker.RETENTION_RPC_METHOD,
    reads.ARCHIVE_READS_RPC_METHOD,
    refetch.OWED_FILES_RPC_METHOD,
    sharing.HOLDINGS_RPC_METHOD,
    cluster_status.STATUS_RPC_METHOD,
    cluster_status.EXIT_REPORT_RPC_METHOD,
    cluster_status.STARVATION_RPC_METHOD,
    history.HISTORY_RPC_METHOD,
    backlogs.BACKLOG_RPC_METHOD,
    storage.STORAGE_RPC_METHOD,
    reach.PROBE_RPC_METHOD,
    duties.LEADER_FITNESS_RPC_METHOD,
    log_repairer.FETCH_ENTRIES_RPC_METHOD,
    repairs.REPAIR_REPORT_RPC_METHOD,
    comparer.COMPARE_RPC_METHOD,
    file_offers.OFFER_RPC_METHOD,
    stopping.STOP_RPC_METHOD,
}
Caller = Callable[[str], Awaitable[CallReply]]


def test_authorization_test_table_lists_every_peer_rpc_method() -> None:
    """A new one needs a line above."""
    package = Path(kingbus.__file__).parent
    registered = sum(
        file.read_text().count("transport.register(")
        for file in package.rglob("*.py")
        if file.stem not in {"dial_back", "inquiry", "invitation"}  # of a node that is no member yet
    )
    assert registered == len(FOR_MEMBERS)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[KingbusNode]:
    """Alone in a cluster that requires certificates."""
    (tmp_path / "archive").mkdir()
    KEY.store(tmp_path / "cluster.key")
    settings = {
        "reserve-data-size": "64MB",
        "segment-size": "16MB",
        "cluster-key-file": str(tmp_path / "cluster.key"),
        "archive": {"to": str(tmp_path / "archive")},
    }
    made = KingbusNode("n1", tmp_path / "n1", settings=settings)
    try:
        made.start()
        wait_for(lambda: made.metric("kingbus_peer_tls_required") == 1, what="certificates to be needed")
        yield made
    finally:
        made.kill9()


async def test_each_peer_method_admits_only_authorized_callers(node: KingbusNode, tmp_path: Path) -> None:
    url, stranger = node.peer_url, PeerTlsConnector(None, secret=lambda: None)
    cluster_id = (await fetch_cluster_info(url, dial=stranger.dial)).cluster.cluster_id

    def added(name: str) -> int:
        body = {"name": name, "peer_url": f"http://127.0.0.1:{free_port()}", "learner": True}
        (found,) = (each for each in node.ask("POST", "/members", body) if each["name"] == name)
        return int(found["Id"], 16)

    def member(member_id: int, *, of: int = cluster_id, secret: ClusterKeyring | None = KEY) -> Caller:
        """One that says it has this id, and has a certificate if it has a key."""
        transport = Transport(
            member_id=member_id,
            cluster=Cluster(cluster_id=of),
            random=random.Random(1),
            command_version=COMMAND_FORMAT_VERSION_MAX,
            security=PeerTlsConnector(
                MemberCertificateIdentity(cluster_id=of, member_id=member_id, role=MEMBER_ORGANIZATIONAL_UNIT),
                secret=lambda: secret,
            ),
        )
        return partial(transport.call, url)

    learner, newcomer, removed = map(added, ("learner", "newcomer", "removed"))
    node.ask("DELETE", "/members", {"name": "removed"})
    client = client_context("")
    client.load_cert_chain(
        issue_to_client(tmp_path, authority=ClusterCertificateAuthority.derive_from_cluster_key(KEY))
    )
    ask = partial(call_url, url, timeout_seconds=5)
    callers: dict[str, tuple[Caller, set[str]]] = {
        "a learner": (member(learner), FOR_MEMBERS),
        "a member without a key yet": (member(newcomer, secret=None), FOR_NEWCOMERS),
        "a stranger": (partial(ask, dial=stranger.dial), FOR_STRANGERS),
        "a removed member": (member(removed), set()),
        "a member of another cluster": (member(learner, of=7), set()),
        "somebody with another key": (member(learner, secret=OTHER_KEY), set()),
        "a client": (partial(ask, ssl_context=client), set()),
        "somebody without TLS": (ask, set()),
    }

    async def may_use(call: Caller, method: str) -> bool:
        try:
            return (await call(method)).status != 403
        except HelloRefusedError, PeerUnreachableError:
            return False

    for who, (call, wanted) in callers.items():
        assert {each for each in FOR_MEMBERS if await may_use(call, each)} == wanted, who
