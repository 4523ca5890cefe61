"""Which TLS settings a server tries if it has none on record."""

from kingbus.failover.shared.replica_tls import advise_on_failure, list_choices
from kingbus.mysql.servers.dialect import ReplicationSqlDialect

ENCRYPTED = {"SSL": "1", "SSL_VERIFY_SERVER_CERT": "0"}


def test_clear_text_never_follows_tls():
    assert list_choices([{}], prefers_tls=False) == [{"SSL": "1"}]
    assert list_choices([{}], prefers_tls=False, is_offered=False) == []
    assert list_choices([{}], prefers_tls=True) == [ENCRYPTED]
    assert list_choices([{}], prefers_tls=True, is_offered=False) == [ENCRYPTED | {"SSL": "0"}]
    assert list_choices([ENCRYPTED], prefers_tls=True, is_offered=False) == [ENCRYPTED]
    assert list_choices([{}, ENCRYPTED], prefers_tls=True) == [ENCRYPTED]


def test_clear_text_is_advised_only_to_a_server_that_verifies_nothing():
    dialect = ReplicationSqlDialect.from_version_string("8.4.0")
    assert "SOURCE_SSL" in advise_on_failure("db1:3306", ENCRYPTED, dialect, "")
    assert "SOURCE_SSL" not in advise_on_failure("db1:3306", ENCRYPTED | {"SSL_CA": "/ca"}, dialect, "")


def test_the_strictest_settings_lose_nothing_but_another_servers_certificate():
    strict = {"SSL": "1", "SSL_VERIFY_SERVER_CERT": "1", "SSL_CA": "/ca", "SSL_CERT": "/db2", "SSL_KEY": "/key"}
    assert list_choices([ENCRYPTED, strict, {}], prefers_tls=False) == [
        strict,
        strict | {"SSL_CERT": "", "SSL_KEY": ""},
    ]
