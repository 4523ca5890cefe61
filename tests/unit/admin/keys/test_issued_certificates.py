"""The cluster's record of the client certificates that it has issued."""

from kingbus.admin.keys.rotation import CERTIFIED_CLIENT_NAMES_MAX, record_issued_certificate
from kingbus.base.pb.command_pb2 import ClusterKey, IssuedCertificates


def test_records_that_seem_expired_go_only_to_make_room():
    """The leader's clock may be ahead, and a rotation must still know whom it would lock out."""
    key = ClusterKey(issued=[IssuedCertificates(name=str(n), expires=1) for n in range(CERTIFIED_CLIENT_NAMES_MAX - 1)])
    record_issued_certificate(key, "first", ttl=60)
    assert len(key.issued) == CERTIFIED_CLIENT_NAMES_MAX
    record_issued_certificate(key, "second", ttl=60)
    assert [each.name for each in key.issued] == ["first", "second"]
