"""Dispatches RPC requests from other kingbus nodes to their handlers, and checks that the caller may use the requested
method.

This module must not depend on how a request arrives.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import trio

from kingbus.base.log import get_logger
from kingbus.base.pb import peer_pb2
from kingbus.transport.call import BODY_BYTES_MAX
from kingbus.transport.connection import Connection
from kingbus.transport.errors import CallRefusedError
from kingbus.transport.hello import Verdict

# The time limit for handling one RPC request from another node. It is a little longer than the longest wait of an admin
# API request, because nodes forward such requests to each other.
CALL_SECONDS_MAX = 60.0
_log = get_logger("transport")

CallHandler = Callable[[int, bytes], Awaitable[bytes]]
"""A function that handles one RPC request from another node. It takes the caller's member id (0 if the caller is not a
cluster member) and the request's body, and returns the reply's body.
"""
NewcomerCheck = Callable[[int, bytes], Awaitable[None]]
"""A function that vets a request from a newly added cluster member that has no certificate yet. It takes the member's
id and the request's body, and raises CallRefusedError to refuse the request.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Method:
    """The handler and the access rules of one RPC method that other nodes can call.

    Cluster members may always call the method. With `newcomers`, so may newly added members that have never taken part,
    and with `strangers` anybody may. If the reply `is_secret`, each call is logged, as a warning if it came without
    TLS. With `only_encrypted`, a call without TLS is refused. With `other_logs`, members may call it even if their
    log differs.
    """

    handler: CallHandler
    strangers: bool = False
    newcomers: bool = False
    is_secret: bool = False
    only_encrypted: bool = False
    other_logs: bool = False


class Methods:
    """The registry of RPC methods that other nodes can call, which dispatches each request by its method name.

    `check_newcomer`, if set, vets each request from a newly added member that has no certificate yet.
    """

    def __init__(self) -> None:
        self._methods: dict[str, Method] = {}
        self.check_newcomer: NewcomerCheck | None = None

    def register(self, name: str, method: Method) -> None:
        """Register the handler and access rules for requests that other nodes send for the method `name`."""
        self._methods[name] = method

    def is_for_other_logs(self, name: str) -> bool:
        """Return whether members whose logs differ may call this method of each other."""
        return name in self._methods and self._methods[name].other_logs

    async def answer(
        self, call: peer_pb2.Call, sender: int, verdict: Verdict, connection: Connection
    ) -> peer_pb2.CallReply:
        """Answer one RPC request from another node: check that the caller may use the method, run its handler, and
        return the reply. A failure is not raised, but returned as an HTTP-like status such as 403, 404 or 500.
        """
        method = self._methods.get(call.method)
        if method is None:
            return peer_pb2.CallReply(status=404, message=f"method {call.method!r} is unknown")
        if method.only_encrypted and not connection.is_encrypted:
            return peer_pb2.CallReply(status=403, message=f"{call.method}: only over TLS")
        is_known = verdict.is_member or (verdict.is_newcomer and method.newcomers)
        caller = sender if is_known else 0
        if not caller and not method.strangers:
            return peer_pb2.CallReply(status=403, message=f"{call.method}: only for members")
        check = self.check_newcomer if caller and not verdict.is_member else None
        reply = await _run_rpc_handler(method.handler, call, caller, check)
        if reply.status == 200 and method.is_secret:
            write = _log.info if connection.is_encrypted else _log.warning
            write(
                f"{call.method} was answered",
                peer=f"{sender:x}",
                remote=connection.peer_name,
                encrypted=connection.is_encrypted,
            )
        return reply


async def _run_rpc_handler(
    handler: CallHandler, call: peer_pb2.Call, caller: int, check: NewcomerCheck | None
) -> peer_pb2.CallReply:
    try:
        with trio.fail_after(CALL_SECONDS_MAX):
            if check is not None:
                await check(caller, call.body)
            body = await handler(caller, call.body)
    except CallRefusedError as error:
        return peer_pb2.CallReply(status=error.status, message=str(error))
    except trio.TooSlowError:
        return peer_pb2.CallReply(status=503, message=f"{call.method}: timed out")
    except Exception:  # noqa: BLE001  # whatever a handler does wrong
        # Log any unexpected exception and reply with status 500, so that a bug in an RPC handler fails only this
        # request and does not crash the node.
        _log.exception("call failed", method=call.method, caller=f"{caller:x}")
        return peer_pb2.CallReply(status=500, message=f"{call.method}: internal error")
    if len(body) > BODY_BYTES_MAX:
        return peer_pb2.CallReply(status=500, message=f"{call.method}: the reply exceeds 1 MiB")
    return peer_pb2.CallReply(status=200, body=body)
