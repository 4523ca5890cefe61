"""Which of a machine's files a bundle replaces."""

import pytest

from kingbus.setup.folder.bundle import CLUSTER_KEY, GUARD_CA, GUARD_PASSWORD, NODE_CONFIG, Bundle
from kingbus.setup.folder.site import SetupError
from kingbus.setup.install.delivery import Delivery

INSTALLED = Delivery(revision=5, secrets_revision=5)


def bundle(revision: int, secrets_revision: int) -> Bundle:
    return Bundle(host="db1", cluster="3f9a", files={}, revision=revision, secrets_revision=secrets_revision)


@pytest.mark.parametrize(
    ("revisions", "name", "installed", "expected"),
    [
        ((6, 6), GUARD_PASSWORD, b"own\n", b"given\n"),
        ((6, 5), GUARD_PASSWORD, b"own\n", b"own\n"),
        ((6, 5), GUARD_PASSWORD, b"given\nformer: old\n", b"given\n"),
        ((6, 5), GUARD_CA, b"own\n", b"given\n"),
        ((5, 5), GUARD_CA, b"own\n", b"own\n"),
        ((4, 5), NODE_CONFIG, b"own\n", b"own\n"),
    ],
)
def test_the_revisions_decide(revisions: tuple[int, int], name: str, installed: bytes, expected: bytes) -> None:
    assert INSTALLED.begin(bundle(*revisions)).choose(name, b"given\n", installed) == expected


def test_a_former_key_does_not_come_first_again() -> None:
    new, old = b"a" * 64 + b"\n", b"b" * 64 + b"\n"
    assert INSTALLED.begin(bundle(6, 6)).choose(CLUSTER_KEY, old, new + old) == new + old


def test_a_secret_that_was_left_out_is_still_owed() -> None:
    saved = INSTALLED.begin(bundle(6, 6)).finish([CLUSTER_KEY, NODE_CONFIG]).encode()
    later = Delivery.parse(saved, what="the record")
    assert later.begin(bundle(6, 6)).choose(GUARD_PASSWORD, b"new\n", b"old\n") == b"new\n"
    with pytest.raises(SetupError, match="outdated"):
        later.begin(bundle(9, 5))


@pytest.mark.parametrize(
    ("installed", "expected"),
    [
        ("initial-cluster:\n- a # one\n- b # two\n# why\nname: x\n", "# one\nLINE # two\n# why\nname: x\n"),
        ("initial-cluster: >\n  a,\n  b\nname: x\n", "LINE\nname: x\n"),
        ("name: x # mine", "name: x # mine\nLINE\n"),
        ("{name: x}", "{LINE, name: x}"),
        (
            "auth:\n  first-admin: bo # who\n  accounts: yes\n",
            "auth:\n  first-admin: al # who\n  accounts: yes\nLINE\n",
        ),
    ],
)
def test_only_the_sites_keys_change_in_the_configuration(installed: str, expected: str) -> None:
    given = b"name: y\ninitial-cluster: [c, d]\nauth: {first-admin: al}\n"
    chosen = INSTALLED.begin(bundle(6, 5)).choose(NODE_CONFIG, given, installed.encode())
    assert chosen.decode() == expected.replace("LINE", "initial-cluster: [c, d]")
