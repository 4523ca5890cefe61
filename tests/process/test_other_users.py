"""A node without logins serves its own user. The machine's other users need an account, and read none of its files."""

import http.client
import os
import socket
from pathlib import Path
from urllib.parse import urlsplit

from tests.support import skips
from tests.support.cluster import KingbusCluster, KingbusNode

OTHER_USER = 54321


def ask_as_other_user(node: KingbusNode, method: str, path: str, login: str = "") -> int:
    connection = http.client.HTTPConnection(node.host, timeout=60)
    with socket.socket() as own:
        os.fchown(own.fileno(), OTHER_USER, OTHER_USER)
        own.connect((node.host, urlsplit(node.admin_url).port))
        connection.sock = own
        connection.request(method, path, headers={"Authorization": f"Bearer {login}"} if login else {})
        with connection.getresponse() as reply:
            return reply.status


def test_another_user_gets_only_probes_and_metrics_without_an_account(tmp_path: Path) -> None:
    if os.geteuid() != 0:
        skips.lacks("only root can give a socket to another user")
    with KingbusCluster(tmp_path, count=1, settings={"log-dir": str(tmp_path / "logs")}) as cluster:
        node = cluster.leader()
        password = node.ask("POST", "/users", {"name": "ana", "role": "read"})["password"]
        for path in ("/", "/health", "/metrics"):
            assert ask_as_other_user(node, "GET", path) == 200
        for method, path in (("GET", "/status"), ("GET", "/binlog/content?file=a"), ("POST", "/binlog/purge")):
            assert ask_as_other_user(node, method, path) == 401
            assert ask_as_other_user(node, method, path, "nobody:guessed") == 401
        assert ask_as_other_user(node, "GET", "/status", f"ana:{password}") == 200
        assert ask_as_other_user(node, "POST", "/binlog/purge", f"ana:{password}") == 403
        files = [*node.data_dir.iterdir(), tmp_path / "logs/kingbus.log"]
        assert [each for each in files if each.stat().st_mode & 0o007] == []
