"""The generated methods of the client: what they send."""

from typing import Any

from kingbus.admin.api.client import AdminClient


class Echo(AdminClient):
    """Returns each request instead of sending it."""

    def __init__(self) -> None:
        pass

    def ask(self, method: str, path: str, body: object = None, **_: object) -> Any:
        return method, path, body


def test_api_client_sends_only_the_query_parameters_that_were_given() -> None:
    assert Echo().get_binlog_files() == ("GET", "/binlog/files", None)
    assert Echo().get_binlog_files(gtids=False)[1] == "/binlog/files?gtids=false"
    _, path, _ = Echo().get_binlog_events(file="a b", from_=0, channel="two")
    assert path == "/binlog/events?channel=two&file=a+b&from=0"


def test_api_client_omits_the_default_channel_from_request_bodies() -> None:
    assert Echo().put_binlog_syncer_stop() == ("PUT", "/binlog/syncer/stop", None)
    assert Echo().put_binlog_syncer_stop(channel="two")[2] == {"channel": "two"}
    assert Echo().delete_users({"name": "ana"})[2] == {"name": "ana"}
