"""Whom a node that joins shows its token to."""

import pytest

from kingbus.admin.api.token_text import TokenText, new_secret
from kingbus.admin.members.join_tokens import JOIN_RPC_METHOD
from kingbus.base.security.authority import ClusterCertificateAuthority
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.daemon.startup.join import JoinDiscoveryReply, JoinRequestFailedError, send_join_request
from tests.support.daemon.peer_tls import KEY, OTHER_KEY, members


@pytest.mark.parametrize("key", [KEY, OTHER_KEY])
async def test_the_join_secret_is_sent_only_to_members_of_the_tokens_cluster(key: ClusterKeyring) -> None:
    """Whoever answers at the admin URL may add an authority of their own to the cluster's."""
    asked = []

    async def join(_caller: int, body: bytes) -> bytes:
        asked.append(body)
        return b'{"status": 409, "body": {"message": "full"}}'

    authority = ClusterCertificateAuthority.derive_from_cluster_key(KEY)
    token = TokenText(fingerprint=authority.fingerprint, secret=new_secret())
    async with members(a=key) as (cluster, member):
        member.transport.register(JOIN_RPC_METHOD, join, strangers=True)
        told = JoinDiscoveryReply(
            cluster_id=cluster.cluster_id,
            authority_pem=authority.certificate()
            + ClusterCertificateAuthority.derive_from_cluster_key(OTHER_KEY).certificate(),
            peer_urls=(member.url,),
            address=None,
        )
        with pytest.raises(JoinRequestFailedError, match="full" if key is KEY else "its authority is not trusted"):
            await send_join_request(told.verified(token), token, {})
    assert len(asked) == (key is KEY)


async def test_join_request_is_retried_after_a_broken_connection() -> None:
    """It may be the only one, and may have added this node already."""
    authority = ClusterCertificateAuthority.derive_from_cluster_key(KEY)
    token = TokenText(fingerprint=authority.fingerprint, secret=new_secret())
    async with members(a=KEY) as (cluster, member):
        accept, streams = member.transport._security.accept, []

        async def breaks_twice(stream):
            streams.append(stream)
            if len(streams) <= 2:
                raise ConnectionResetError
            return await accept(stream)

        async def join(_caller: int, _body: bytes) -> bytes:
            return b'{"status": 409, "body": {"message": "full"}}'

        member.transport._security.accept = breaks_twice
        member.transport.register(JOIN_RPC_METHOD, join, strangers=True)
        told = JoinDiscoveryReply(
            cluster_id=cluster.cluster_id, authority_pem=authority.certificate(), peer_urls=(member.url,), address=None
        )
        with pytest.raises(JoinRequestFailedError, match="full"):
            await send_join_request(told, token, {})


def test_join_rejects_a_ca_that_does_not_match_the_tokens_fingerprint() -> None:
    """Whoever answers in the cluster's place does not get the secret."""
    token = TokenText(
        fingerprint=ClusterCertificateAuthority.derive_from_cluster_key(KEY).fingerprint, secret=new_secret()
    )

    def told(authority: str) -> JoinDiscoveryReply:
        return JoinDiscoveryReply(cluster_id=1, authority_pem=authority, peer_urls=(), address=None)

    told(ClusterCertificateAuthority.derive_from_cluster_key(KEY).certificate()).verified(token)
    for other in (ClusterCertificateAuthority.derive_from_cluster_key(OTHER_KEY).certificate(), "", "no certificate"):
        with pytest.raises(JoinRequestFailedError, match="is not the one in the token"):
            told(other).verified(token)
