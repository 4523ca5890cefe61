"""A stored node waits for the ports in its log, and would take one from another test's node while that restarts."""

import tarfile
from urllib.parse import urlsplit

import yaml

from tests.support import processes
from tests.support.stored import STORED


def read_peer_port(archive):
    with tarfile.open(archive) as opened:
        config = next(each for each in opened if each.name.endswith("kingbus.yaml"))
        return urlsplit(yaml.safe_load(opened.extractfile(config))["peer-url"]).port


def test_no_test_is_given_the_peer_port_of_a_stored_node():
    stored = set(map(read_peer_port, STORED.glob("*/*.tar.xz")))
    assert stored
    assert not stored.intersection(processes.PORTS)
