"""The proof with which a node asks to join by itself."""

import pytest

from kingbus.admin.members.join_tokens import decode_join_request, encode_join_request
from kingbus.admin.members.models import AddMember
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.transport.errors import CallRefusedError

KEY, OTHER = ClusterKeyring.generate_random_key(), ClusterKeyring.generate_random_key()
NODE = AddMember(name="n4", peer_url="http://n4:9590", promote=True, dial_back="ab")


@pytest.mark.parametrize("keys", [KEY, OTHER.with_decrypt_only_key(KEY)])
def test_any_key_of_the_file_may_be_the_clusters(keys):
    assert decode_join_request(encode_join_request(NODE, keys), KEY) == NODE


@pytest.mark.parametrize(
    ("body", "status"),
    [
        (encode_join_request(NODE, OTHER), 403),
        (encode_join_request(NODE, KEY).replace(b"n4:9590", b"n5:9590"), 403),
        (encode_join_request(AddMember(name="n4", peer_url="http://n4:9590"), KEY), 400),
        (b'{"member": "", "proofs": 1}', 400),
        (b"\xff", 400),
    ],
    ids=["former key", "changed", "no dial-back", "wrong type", "no JSON"],
)
def test_refusals(body, status):
    with pytest.raises(CallRefusedError) as refusal:
        decode_join_request(body, KEY.with_decrypt_only_key(OTHER))
    assert refusal.value.status == status
