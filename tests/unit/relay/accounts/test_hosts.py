"""From where an account may be used. The orders and matches are MySQL 9's own answers."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus.relay.accounts.hosts import InvalidAccountHostError, parse_account_host

# What a MySQL 9.7 server took for a client from 127.0.0.1, most specific first.
ORDER = [
    "127.0.0.1",
    "127.0.0.1/32",
    "127.0.0.0/24",
    "127.0.0.0/16",
    "127.0.0.0/8",
    "127.0.0.1/255.255.255.255",
    "127.0.0.0/255.255.255.0",
    "127.0.0.0/255.255.0.0",
    "127.0.0.0/255.0.0.0",
    "localhost",
    "127.0.0.%",
    "127.%",
    "12%",
    "1%",
    "_27.0.0.1",
    "%",
]


@given(st.permutations(ORDER))
def test_account_hosts_sort_from_most_to_least_specific(hosts: list[str]) -> None:
    """In whatever order they were created; each of them fits."""
    assert [
        host.text for host in sorted(map(parse_account_host, hosts), key=lambda host: host.specificity_rank)
    ] == ORDER
    assert all(parse_account_host(text).matches_ip_address("127.0.0.1") for text in hosts)


@pytest.mark.parametrize(
    ("host", "fits", "fits_not"),
    [
        ("10.1.%", "10.1.2.3", "10.10.2.3"),
        ("10.1.2._", "10.1.2.3", "10.1.2.30"),
        ("10.%.7", "10.1.2.7", "10.1.7.2"),
        ("%.1.%.3%", "10.1.2.33", "10.1.2.4"),
        ("10.1.0.0/16", "10.1.255.1", "10.2.0.1"),
        ("10.1.0.0/255.255.0.0", "10.1.255.1", "10.2.0.1"),
        ("2001:DB8::/32", "2001:db8:1::7", "2001:db9::1"),
        ("2001:DB8:0::1", "2001:db8::1", "2001:db8::2"),
        ("LocalHost", "::1", "10.0.0.1"),
        ("", "10.0.0.1", None),
    ],
)
def test_host_patterns_match_client_addresses(host: str, fits: str, fits_not: str | None) -> None:
    assert parse_account_host(host).matches_ip_address(fits)
    assert fits_not is None or not parse_account_host(host).matches_ip_address(fits_not)


@pytest.mark.parametrize(
    ("host", "said"),
    [
        ("db1.example.com", "does not look up names"),
        ("%.example.com", "does not look up names"),
        ("300.1.1.1", "is not an address"),
        ("10.1.0.0/33", "10.1.0.0/16"),
        ("10.1.0.0/0.0.255.255", "10.1.0.0/255.255.0.0"),
        ("10.1.0.0/255.0.255.0", "is not a network"),
        ("10.1.2.3/16", "write 10.1.0.0/16"),
        ("x" * 300, "is not an address"),
    ],
)
def test_host_patterns_that_no_client_can_match_are_refused(host: str, said: str) -> None:
    """MySQL takes some of them, and nobody can log in."""
    with pytest.raises(InvalidAccountHostError, match=said):
        parse_account_host(host)


@given(st.text("%_1.", max_size=40), st.ip_addresses(v=4))
def test_host_wildcard_matching_agrees_with_a_reference_implementation(pattern: str, address: object) -> None:
    """And at once, however many wildcards there are."""
    text = str(address)
    rows = [True] + [False] * len(text)
    for sign in pattern or "%":
        if sign == "%":
            rows = [any(rows[: end + 1]) for end in range(len(rows))]
        else:
            ends = [rows[end] and sign in {"_", text[end]} for end in range(len(text))]
            rows = [False, *ends]
    if "%" in pattern or "_" in pattern:
        assert parse_account_host(pattern).matches_ip_address(text) == rows[-1]
