"""Stores join tokens in the replicated state. Each token lets one node join the cluster.

The log has only a hash of a token's secret. The leader decides by its clock whether a token is
still valid; in this module, times only determine how long a token is remembered. Only the state of
channel 0 has tokens.
"""

from typing import TYPE_CHECKING, Final

from kingbus.pb.command_pb2 import JoinToken

if TYPE_CHECKING:
    from kingbus.state.contents import RelayStateData

TOKENS_MAX: Final = 64
"""The maximum number of stored join tokens, which equals the maximum number of members. Every
stored relay state contains the tokens.
"""
EXPIRED_TOKEN_KEEP_SECONDS: Final = 86400
"""How long a join token is remembered after it expires, so that errors can say whether it was used
or has expired.
"""


def apply_join_token(state: "RelayStateData", token: JoinToken) -> str:
    """Store a token that lets a new node join the cluster, or record that such a token was used or
    revoked. Returns "" on success, and otherwise the reason why nothing was changed.
    """
    others = dict(state.join_tokens)
    before = others.pop(token.id, None)
    if before is None and (token.revoked or token.used_by):
        return f"no join token {token.id}"
    if token.revoked:
        state.join_tokens = others
        return ""
    if before is not None and before.used_by:
        is_same = (before.used_by, before.peer_url) == (token.used_by, token.peer_url)
        return "" if is_same else f"join token {token.id} was used by {before.used_by}"
    if reason := describe_join_token_limit(state, token):
        return reason
    remembered = [
        each
        for each in others.values()
        if each.expires + EXPIRED_TOKEN_KEEP_SECONDS > token.created
    ]
    remembered.sort(
        key=lambda each: (not _is_used_or_expired(each, token.created), each.expires, each.id)
    )
    copy = JoinToken()
    copy.CopyFrom(token)
    state.join_tokens = {each.id: each for each in (*remembered[1 - TOKENS_MAX :], copy)}
    return ""


def describe_join_token_limit(state: "RelayStateData", token: JoinToken) -> str:
    """Return the limit that storing this join token would exceed, as a message, or ""."""
    others = [each for each in state.join_tokens.values() if each.id != token.id]
    if sum(not _is_used_or_expired(each, token.created) for each in others) >= TOKENS_MAX:
        return f"the cluster already has the maximum of {TOKENS_MAX} unused join tokens"
    return ""


def _is_used_or_expired(token: JoinToken, now: int) -> bool:
    return bool(token.used_by) or token.expires <= now
