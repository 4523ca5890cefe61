"""No name of a released version is removed or renamed, unless the changelog says so."""

from tests.support.public_names import RELEASED, public_names

# Enums and protocols inherit these, and which ones depends on the version of Python.
INHERITED = (".is_integer", *(f".__init__({each})" for each in ("self", "args", "kwds", "kwargs")))
DROPPED = {
    "metric kingbus_dump_worker_ends_created",
    "metric kingbus_dump_worker_ends_total",
    "metric kingbus_dump_workers",
    "option source failover --promote",
}


def test_public_names_from_earlier_releases_have_not_been_removed() -> None:
    lists = [path.read_text(encoding="utf-8") for path in RELEASED.glob("*.txt")]
    assert lists
    released = {name for text in lists for name in text.splitlines()}
    gone = sorted(name for name in released - DROPPED - public_names() if not name.endswith(INHERITED))
    assert not gone, "\n".join(gone)
