"""Lets an empty node with `apply-changes` ask the running cluster to add it. `admin.members.join_tokens` answers."""

import json
import secrets
import ssl
from contextlib import suppress
from typing import Final

import trio

from kingbus.admin.members.join_tokens import LISTED_JOIN_RPC_METHOD, encode_join_request
from kingbus.admin.members.models import AddMember
from kingbus.base import log
from kingbus.base.errors import KingbusError
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.node.admission import Admission
from kingbus.cluster.node.dial_back import REACHABILITY_TOKEN_BYTES
from kingbus.cluster.node.discovery import HEALTH_RPC_METHOD
from kingbus.daemon.config import Config
from kingbus.daemon.config.exposure import needs_certificates_from_start
from kingbus.daemon.tls.peer_tls import PeerTlsConnector
from kingbus.transport.call import call_url
from kingbus.transport.connection import Connection, Dial
from kingbus.transport.errors import TlsError
from kingbus.transport.transport import Transport

_log = log.get_logger("daemon")

REQUEST_SECONDS_MAX: Final = 30.0
_POLL_SECONDS: Final = 0.2
_RETRY_SECONDS: Final = 2.0


def joins_by_itself(config: Config) -> bool:
    """Return whether the files decide that this node is a member. The leader dials it back over TLS."""
    return config.apply_changes and config.cluster_key_file is not None and config.peer_tls.mode != "disabled"


def dial_members(config: Config, keys: ClusterKeyring) -> Dial:
    """Return how a node that is no member connects. If members need certificates, it verifies who answers.

    While a rotation is due, the members' certificates come from a later key of the file.
    """
    is_strict = needs_certificates_from_start(config)

    def trusting(key: ClusterKeyring) -> Dial:
        return PeerTlsConnector(None, secret=lambda: key, is_required=lambda: is_strict).dial

    *earlier, last = map(trusting, (keys, *keys.decrypt_only_keys))

    async def dial(url: str, *, timeout_seconds: float, ssl_context: ssl.SSLContext | None = None) -> Connection:
        for each in earlier:
            with suppress(TlsError):
                return await each(url, timeout_seconds=timeout_seconds, ssl_context=ssl_context)
        return await last(url, timeout_seconds=timeout_seconds, ssl_context=ssl_context)

    return dial


async def ask_to_be_added(config: Config, admission: Admission, port: Transport, runner: BlockingCallRunner) -> None:
    """Ask the members that `admission` names, whenever it names any, until cancelled. `port` is the node's own."""
    assert config.cluster_key_file is not None
    token = secrets.token_hex(REACHABILITY_TOKEN_BYTES)
    member = AddMember(
        name=config.name, peer_url=str(config.peer_url), admin_url=str(config.admin_url), promote=True, dial_back=token
    )

    async def answer_dial_back(_caller: int, _body: bytes) -> bytes:
        return json.dumps({"joining": config.name, "token": token}).encode()

    port.register(HEALTH_RPC_METHOD, answer_dial_back, strangers=True)
    attempts = 0
    while True:
        await trio.sleep(_POLL_SECONDS)
        if not (urls := admission.urls_to_ask_for_addition):
            continue
        url, attempts = urls[attempts % len(urls)], attempts + 1
        try:
            keys = await runner(ClusterKeyring.load, config.cluster_key_file)
            body, dial = encode_join_request(member, keys), dial_members(config, keys)
            reply = await call_url(url, LISTED_JOIN_RPC_METHOD, body, timeout_seconds=REQUEST_SECONDS_MAX, dial=dial)
        except KingbusError as error:
            admission.addition_refusal = str(error)
        else:
            admission.addition_refusal = reply.message
            if reply.status == 200:
                _log.info("the cluster has added this node", asked=url)
        await trio.sleep(_RETRY_SECONDS)
