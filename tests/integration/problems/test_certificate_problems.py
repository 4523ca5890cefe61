"""Drills: the listener's certificate expires, has expired, or is unreadable."""

from datetime import timedelta

import pytest

from kingbus.base.security.authority import CERTIFICATE_LIFETIME
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER
from tests.support.installations import Installation
from tests.support.issued import issue
from tests.support.problem_drills import Operator, drills
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.thorough


@drills("readers-clear-text")
def test_a_reader_in_clear_text_is_named_once_the_source_demands_tls(world: World, modern: Installation) -> None:
    source, cluster = world.relayed(modern, count=1)
    (node,) = cluster.nodes
    replica, operator = world.server(modern, "replica", server_id=2), Operator(node)
    replica.change_source(host="127.0.0.1", port=node.listen_port, user=LISTENER_USER, password=LISTENER_PASSWORD)
    replica.start_replica()
    wait_for(lambda: node.listener_status()["slaves"], what="the replica")

    source.execute("SET GLOBAL require_secure_transport = ON")
    operator.follows(operator.sees("readers-clear-text").choice("STOP REPLICA"), replica)
    operator.is_ok()


@drills("certificate-expires", "certificate-expired", "certificate-unusable")
def test_expiring_expired_and_unusable_certificates_are_reported_until_replaced(world: World) -> None:
    directory = world.directory / "tls"
    cert, key = issue(directory, shift=timedelta(days=5) - CERTIFICATE_LIFETIME)
    cluster = world.cluster(count=1, tls={"server": {"cert": str(cert), "key": str(key)}})
    cluster.start_listeners()
    operator = Operator(cluster.nodes[0])
    renew = "put a new certificate and its key in the same files"

    operator.was_told(operator.sees("certificate-expires"), renew)
    issue(directory)
    operator.is_ok()

    content = cert.read_text()
    cert.write_text("not a certificate")
    operator.was_told(operator.sees("certificate-unusable"), "correct the files")
    cert.write_text(content)
    operator.is_ok()

    issue(directory, shift=timedelta(seconds=20) - CERTIFICATE_LIFETIME)
    operator.was_told(operator.sees("certificate-expired"), renew)
    issue(directory)
    operator.is_ok()
