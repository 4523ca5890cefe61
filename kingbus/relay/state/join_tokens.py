"""Stores the one-time tokens with which new nodes join the cluster, in the state that Raft replicates.

The Raft log holds only a hash of each token's secret. The leader checks a token's expiry against its own clock; this
module uses times only to decide when to forget a token. Tokens are kept in the state of the default replication
channel.
"""

from typing import TYPE_CHECKING, Final

from kingbus.base.pb.command_pb2 import JoinToken

if TYPE_CHECKING:
    from kingbus.relay.state.contents import RelayStateData

TOKENS_MAX: Final = 64
"""The maximum number of stored tokens for joining the cluster, which equals the maximum number of cluster nodes. The
list must stay short because it is written whenever the replicated state is saved.
"""
EXPIRED_TOKEN_KEEP_SECONDS: Final = 86400
"""How many seconds a token for joining the cluster is remembered after it expires, so that an error can say "already
used" or "expired" instead of "unknown".
"""


def apply_join_token(state: RelayStateData, token: JoinToken) -> str:
    """Store a token that lets a new node join the cluster, or record that such a token was used or revoked. Returns ""
    on success, and otherwise the reason why nothing was changed.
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
    if reason := describe_exceeded_token_limit(state, token):
        return reason
    remembered = [each for each in others.values() if each.expires + EXPIRED_TOKEN_KEEP_SECONDS > token.created]
    remembered.sort(key=lambda each: (not _is_used_or_expired(each, token.created), each.expires, each.id))
    copy = JoinToken()
    copy.CopyFrom(token)
    state.join_tokens = {each.id: each for each in (*remembered[1 - TOKENS_MAX :], copy)}
    return ""


def describe_exceeded_token_limit(state: RelayStateData, token: JoinToken) -> str:
    """Return an error message if the cluster already has the maximum number of unused tokens for joining, so that
    `token` cannot be added. Otherwise return "".
    """
    others = [each for each in state.join_tokens.values() if each.id != token.id]
    if sum(not _is_used_or_expired(each, token.created) for each in others) >= TOKENS_MAX:
        return f"the cluster already has the maximum of {TOKENS_MAX} unused join tokens"
    return ""


def _is_used_or_expired(token: JoinToken, now: int) -> bool:
    return bool(token.used_by) or token.expires <= now
