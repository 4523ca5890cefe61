"""The keys on which members must agree."""

import pytest

from kingbus.admin.status.peer_notes import find_differing_keys
from kingbus.daemon.config import keys, parse_text
from kingbus.daemon.config.shared_keys import digest_shared_keys

EVERYTHING = "archive: {to: /a, encrypt: {key-file: /k}}\nevents: {webhook: 'https://chat.example/s3cret'}"


def digests(lines: str) -> dict[str, str]:
    return digest_shared_keys(parse_text(f"name: n\npeer-url: http://127.0.0.1:9590\ndata-dir: /d\n{lines}"))


def compare(*files: str | None) -> dict[str, str]:
    """None stands for a member of a release that reports nothing."""
    reported = {f"n{number}": {} if each is None else digests(each) for number, each in enumerate(files, 1)}
    return {name: problem.text for name, problem in find_differing_keys(reported).items()}


def test_every_shared_key_exists_and_no_value_is_sent() -> None:
    assert digests(EVERYTHING).keys() <= set(keys())
    assert "s3cret" not in str(digests(EVERYTHING))


def test_the_odd_member_is_named_with_the_keys_and_the_others() -> None:
    assert compare("", EVERYTHING, EVERYTHING) == {
        "n1": "its configuration differs from that of n2, n3 in archive.to, events.webhook"
    }
    assert compare("retain: {for: 1d}", None, "") == {"n3": "its configuration differs from that of n1 in retain.for"}


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (EVERYTHING, None),
        ("retain: {for: 1d, replicas-for: 24h}", "retain: {for: 24h}"),
        ("archive: {to: /a/}", "archive: {to: 'file:///a', open-every: 30s}"),
        ("archive: {to: /mnt/share}", "archive: {to: /net/filer/share}"),
        (EVERYTHING, EVERYTHING.replace("/k", "/other")),
        ("", "log-level: debug\nreserve-data-size: 50GB\nat-rest: {compress: zstd}\nelection-timeout: 2s"),
    ],
)
def test_unknown_values_other_spellings_and_a_machines_own_keys_are_no_difference(one: str, other: str | None) -> None:
    assert compare(one, other) == {}
