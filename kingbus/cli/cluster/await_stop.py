"""`kingbus cluster await-stop`: waits until a node may stop without taking the cluster's majority."""

import random
import time
from http import HTTPStatus
from typing import TYPE_CHECKING, Annotated, Final

import typer

from kingbus.base.errors import KingbusError
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.option_values import parse_duration_option
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, AdminUrlOption, TokenFileOption
from kingbus.cli.common.output import print_stderr, print_stdout

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminClient

SILENCE_SECONDS_MAX: Final = 30.0
"""A node that accepts connections and gives no answer for this long serves nobody."""
_PAUSE_SECONDS: Final = (0.5, 1.0)
"""The pauses are random, so that two nodes which have tried at the same moment do not meet again."""


def await_stop(
    timeout: Annotated[str, typer.Option(help="Exit with 1 if the node has had no turn for this long.")] = "30d",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Wait until the node may stop without taking the majority. It stops nothing.

    Nodes get their turns one at a time. A node that is not serving anyway may stop at once, and so may all nodes if
    every running voter waits. In Kubernetes, this is the pods' preStop hook.
    """
    seconds = parse_duration_option("--timeout", timeout)
    with create_admin_client(admin, token_file, asks_others=False) as api:
        print_stdout(f"the node may stop: {_wait_for_turn(api, seconds)}")


def _wait_for_turn(api: AdminClient, seconds: float) -> str:
    """Return why the node may stop."""
    import httpx

    from kingbus.admin.api.client import AdminApiError, NodeWaitingError, NoReplyError

    began = answered_at = time.monotonic()
    obstacle = ""
    while True:
        try:
            turn = api.post_cluster_stop_turn(seconds=SILENCE_SECONDS_MAX)
        except NodeWaitingError:
            return "it waits on an empty data directory"
        except AdminApiError as error:
            if not isinstance(error, NoReplyError) and error.status != HTTPStatus.SERVICE_UNAVAILABLE:
                raise
            # A starved node can be too slow even for the handshake, and still be needed for the majority.
            if isinstance(error.__cause__, httpx.ConnectError) or time.monotonic() - answered_at >= SILENCE_SECONDS_MAX:
                return f"it does not answer: {error}"
            turn = {"may_stop": False, "reason": "the node has not answered"}
        else:
            answered_at = time.monotonic()
        if turn["may_stop"]:
            return turn["reason"]
        if time.monotonic() - began >= seconds:
            raise KingbusError(
                f"the node has had no turn to stop within {seconds:g} s: {turn['reason']}",
                hint="`kingbus status` says what the other members need",
            )
        if obstacle != turn["reason"]:
            obstacle = turn["reason"]
            print_stderr(f"waiting: {obstacle}")
        time.sleep(random.SystemRandom().uniform(*_PAUSE_SECONDS))
