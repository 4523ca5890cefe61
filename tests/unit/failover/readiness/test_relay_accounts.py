"""The members' addresses select the accounts that get the reserved connection."""

import pytest

from kingbus.failover.shared.relay_accounts import match_accounts


@pytest.mark.parametrize(
    ("hosts", "used"),
    [
        ("% 10.0.0.1 10.0.0.2 10.0.0.9", "10.0.0.1 10.0.0.2"),
        ("% 10.% 10.0.0.% 10.9.%", "10.0.0.%"),
        ("% Node1 localhost", "Node1 %"),
        ("% 10.0.0.0/255.255.255.0 10.9.0.0/16", "10.0.0.0/255.255.255.0"),
        ("192.0.2.1 192.0.2.2", "192.0.2.1 192.0.2.2"),
    ],
)
def test_each_member_selects_its_most_specific_account_or_else_all(hosts: str, used: str) -> None:
    accounts = [f"repl@{host}" for host in hosts.split()]
    found = match_accounts(accounts, [{"10.0.0.1", "node1"}, {"10.0.0.2"}])
    assert found == {f"repl@{host}" for host in used.split()}
