"""Which member a login's commands ask, and what is never sent twice."""

import json
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from kingbus.admin.api import client
from kingbus.admin.api.client import AdminApiError, NoReplyError, UntrustedError
from kingbus.admin.api.codes import CATCHING_UP
from kingbus.cli.common import any_member, logins, member_client
from kingbus.cli.common.any_member import ClusterConnection
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.logins import ClusterIdentity, StoredClusterLogin, StoredClusterLogins
from kingbus.cli.common.options import StoredLoginUrl
from tests.support.admin.running_api import RunningApi


@pytest.fixture(autouse=True)
def _own_logins(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KINGBUS_LOGINS", str(tmp_path / "logins.json"))


@contextmanager
def member(
    *named: str, identity: str = "staging", dies: bool = False, unready: str | None = None
) -> Iterator[tuple[str, list[str]]]:
    """Its URL and the requests after the greeting. If it `dies`, it answers none of these.

    All clusters have the same member ids. Only in staging may the greeting have the token. `unready` is the code with
    which it refuses `/ready`.
    """
    received: list[str] = []

    class Handler(BaseHTTPRequestHandler):
        def answer(self) -> None:
            self.rfile.read(int(self.headers.get("content-length", 0)))
            if identity != "staging" and "authorization" in self.headers:
                received.append("the token")
            if self.path not in {"/authority", "/cluster", "/ready"}:
                received.append(self.command)
                if dies:
                    return
            members = [{"Id": "a1", "adminURLs": [each]} for each in (url, *named)]
            data = {"/authority": {"identity": identity}, "/status": {"id": "a1", "leader": "a1"}}
            body = {"message": "success", "data": data.get(self.path, members)}
            if self.path == "/ready" and unready is not None:
                body = {"message": "not ready", "code": unready}
            self.send_response(503 if "code" in body else 200)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

        do_GET = do_POST = answer  # noqa: N815

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield url, received
        finally:
            server.shutdown()


@contextmanager
def silent(*, hangs: bool) -> Iterator[str]:
    """A port that refuses connections, or takes them and never answers."""
    with socket.socket() as port:
        port.bind(("127.0.0.1", 0))
        if hangs:
            port.listen()
        yield f"http://127.0.0.1:{port.getsockname()[1]}"


def log_in(*urls: str, identity: str = "staging") -> StoredLoginUrl:
    login = StoredClusterLogin(urls=urls, token="t" * 32, identity=ClusterIdentity(drawn=identity))
    logins.write_logins_file(StoredClusterLogins(all=(login,)))
    return StoredLoginUrl(urls[0])


def change(admin: str) -> None:
    with create_admin_client(admin, None) as api:
        api.post_channels({"name": "east"})


def test_write_request_goes_to_the_first_reachable_member(monkeypatch: pytest.MonkeyPatch) -> None:
    """Past one that is down, one that hangs, and a node of another cluster."""
    monkeypatch.setattr(member_client, "GREET_SECONDS_MAX", 1.0)
    with (
        silent(hangs=False) as down,
        silent(hangs=True) as hung,
        member(identity="production") as (stranger, at_stranger),
        member() as (up, received),
    ):
        change(log_in(down, hung, stranger, up))
        with pytest.raises(AdminApiError, match="refused"):
            change(down)  # as --admin gives it
    assert (at_stranger, received) == ([], ["POST"])


def test_command_does_not_wait_for_silent_members(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member_client, "GREET_SECONDS_MAX", 3600)
    with silent(hangs=True) as first, silent(hangs=True) as second, member() as (up, received):
        change(log_in(first, second, up))
    assert received == ["POST"]


def test_limit_of_a_request_covers_the_tls_handshake(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "CONNECT_SECONDS_MAX", 3600)
    with silent(hangs=True) as url, client.AdminClient(url.replace("http:", "https:")) as api:
        with pytest.raises(NoReplyError) as raised:
            api.get_status(seconds=0.1)
        assert not raised.value.was_sent


@pytest.mark.parametrize(("stored", "reported"), [("staging", "production"), ("staging", ""), ("", "production")])
def test_client_falls_back_only_to_nodes_verified_to_be_in_the_same_cluster(stored: str, reported: str) -> None:
    with (
        silent(hangs=False) as down,
        member(identity=reported) as (stranger, received),
        pytest.raises(AdminApiError, match="another cluster"),
    ):
        change(log_in(down, stranger, identity=stored))
    assert received == []


def test_no_request_is_sent_if_the_login_url_belongs_to_another_cluster() -> None:
    with member(identity="production") as (stranger, received), pytest.raises(AdminApiError, match="another cluster"):
        change(log_in(stranger))
    assert received == []


def test_client_sends_no_request_to_a_member_url_that_belongs_to_another_cluster() -> None:
    with (
        member() as (own, _),
        member(identity="production") as (stranger, received),
        create_admin_client(stranger, None, via=log_in(own)) as api,
        pytest.raises(AdminApiError, match="another cluster"),
    ):
        api.get_status()
    assert received == []


def test_client_identifies_the_cluster_of_an_older_member_by_ca_fingerprint() -> None:
    stored = ClusterIdentity(drawn="staging", fingerprint="a")
    assert stored.is_same_cluster(ClusterIdentity(fingerprint="a"))
    assert stored.is_same_cluster(ClusterIdentity(fingerprint="b")) is None
    assert stored.is_same_cluster(ClusterIdentity(drawn="production", fingerprint="a")) is False


def test_client_skips_a_member_whose_certificate_is_untrusted(tmp_path: Path) -> None:
    """As one that was just replaced. If no other answers, the certificate is the error."""
    with RunningApi("t" * 32, tmp_path / "node") as new:
        login = StoredClusterLogin(urls=(new.url,), identity=ClusterIdentity(drawn="staging"))
        with (
            member() as (up, received),
            member_client.MemberFailoverAdminClient(new.url, login=login, others=[up]) as api,
        ):
            api.post_channels({"name": "east"})
        assert received == ["POST"]
        with (
            silent(hangs=False) as down,
            member_client.MemberFailoverAdminClient(new.url, login=login, others=[down]) as api,
            pytest.raises(UntrustedError),
        ):
            api.get_status()


def test_client_skips_a_member_that_is_catching_up() -> None:
    """Unlike one that is not ready for another reason, such as a stopped listener."""
    with member(unready=CATCHING_UP) as (new, at_new), member(unready="") as (up, received):
        change(log_in(new, up))
    assert (at_new, received) == ([], ["POST"])


def test_client_uses_a_lagging_member_only_if_it_is_named_or_the_only_one_up() -> None:
    """The login does not take over its old list of members."""
    with member(unready=CATCHING_UP) as (new, received), silent(hangs=False) as down:
        for admin in log_in(new, down), new:
            change(admin)
            assert logins.load_stored_logins().all[0].urls == (new, down)
    assert received == ["POST", "POST"]


def test_guard_stays_with_a_member_that_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(any_member, "_HEAD_START_SECONDS", 3600)
    with member() as (other, at_other), member(other) as (own, _), ExitStack() as stack:
        asked = ClusterConnection(stack, own, None)
        assert asked.switch_member()
        assert (asked.api.url, at_other) == (own, [])


@pytest.mark.parametrize("unready", [None, CATCHING_UP])
def test_guard_does_not_wait_for_a_silent_member(monkeypatch: pytest.MonkeyPatch, unready: str | None) -> None:
    monkeypatch.setattr(any_member, "MEMBER_REQUEST_SECONDS_MAX", 3600)
    with silent(hangs=True) as hanging, member(unready=unready) as (up, _), ExitStack() as stack:
        with member(hanging, up) as (own, _):
            asked = ClusterConnection(stack, own, None)
        assert asked.switch_member()
        assert asked.api.url == up


def test_each_thread_of_a_guard_finds_the_member_that_answers() -> None:
    with member() as (own, _), ExitStack() as stack, ThreadPoolExecutor(4) as pool:
        asked = ClusterConnection(stack, own, None)
        assert all(pool.map(lambda _: asked.switch_member(), range(8)))


@pytest.mark.parametrize("unready", [CATCHING_UP, ""])
def test_guard_switches_away_from_a_member_that_is_not_ready(monkeypatch: pytest.MonkeyPatch, unready: str) -> None:
    monkeypatch.setattr(any_member, "_BETTER_ANSWER_SECONDS", 3600)
    with member() as (up, _), member(up, unready=unready) as (new, _), ExitStack() as stack:
        asked = ClusterConnection(stack, new, None)
        assert asked.switch_member()
        assert asked.api.url == up


def test_delivered_write_request_is_not_retried_on_another_member() -> None:
    with member() as (up, at_other), member(up, dies=True) as (dying, received):
        with pytest.raises(AdminApiError, match="interrupted") as raised:
            change(log_in(dying, up))
        assert "the outcome is unknown" in raised.value.hint
    assert (received, at_other) == (["POST"], [])


def test_client_falls_back_to_a_member_that_joined_after_the_login() -> None:
    with member() as (joined, received):
        with member(joined) as (first, _):
            change(log_in(first))
        change(StoredLoginUrl(first))
    assert received == ["POST"]


def test_newly_joined_local_node_is_added_to_the_saved_cli_login() -> None:
    with silent(hangs=False) as first, member() as (joined, received):
        admin = log_in(first)
        logins.add_member_url_to_login(first, joined)
        change(admin)
    assert received == ["POST"]


def test_the_error_names_all_members_if_none_answers() -> None:
    with (
        silent(hangs=False) as one,
        silent(hangs=False) as two,
        pytest.raises(NoReplyError, match=f"no member answers: .*{one}.*{two}"),
    ):
        change(log_in(one, two))


def test_remote_https_login_never_falls_back_to_http_or_loopback_urls() -> None:
    """No member without TLS, and not this machine for a remote member's default URL."""
    urls = ("https://a:1", "http://b:1", "https://127.0.0.1:9595", "https://c:1")
    assert StoredClusterLogin(urls=urls).fallback_urls(urls[0]) == ("https://c:1",)


def test_login_forgets_its_first_url_only_if_that_was_a_removed_members() -> None:
    a, b, c = (f"https://{host}:1" for host in "abc")

    def learn(first: str, *member_lists: list[list[str]]) -> tuple[str, ...]:
        log_in(first)
        for members in member_lists:
            (login,) = logins.load_stored_logins().all
            logins.update_stored_login(login, login.copy_with_member_urls([{"adminURLs": urls} for urls in members]))
        return logins.load_stored_logins().all[0].urls

    assert learn(a, [[b], [a]], [[b], [c]]) == (b, c)
    assert learn(a, [[a], [b]], [[], [b]]) == (a, b)
    assert learn("https://proxy:1", [[a], [b]], [[b]]) == ("https://proxy:1", b)
