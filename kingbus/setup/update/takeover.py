"""Puts into a folder what the operator has changed at the running nodes. No I/O."""

from collections.abc import Iterable, Mapping
from dataclasses import replace

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from kingbus.base.api_types import AtRestData
from kingbus.base.security.authority import CA_COMMON_NAME_PREFIX
from kingbus.daemon.config import parse_text
from kingbus.setup.folder.bundle import NODE_CONFIG, Bundle
from kingbus.setup.folder.config_text import format_config, parse_config
from kingbus.setup.folder.contents import format_reserve
from kingbus.setup.folder.site import next_revision
from kingbus.setup.running.members import Member


def merge_authorities(kept: str, running: str) -> str:
    """Replace the cluster's authorities in `kept`, if they have changed. The operator's own ones stay."""
    before, now = (x509.load_pem_x509_certificates(each.encode()) if each else [] for each in (kept, running))
    now += [each for each in before if CA_COMMON_NAME_PREFIX not in each.subject.rfc4514_string()]
    # Each node signs its own copy, and the subject has the key's fingerprint.
    if {each.subject for each in before} == {each.subject for each in now}:
        return kept
    return "".join(each.public_bytes(Encoding.PEM).decode() for each in now)


def with_running_settings(
    bundle: Bundle, members: Mapping[str, Member], archive: str, at_rest: Iterable[AtRestData] = ()
) -> Bundle:
    """Give a bundle its node's present reserve, and the cluster's `archive` unless that needs secrets.

    It also encrypts and compresses its log if any of the members does, whose settings are `at_rest`.
    """
    text = bundle.files[NODE_CONFIG].decode(errors="replace")
    config, keys = parse_text(text), parse_config(text)
    reserve = members[config.name].reserve if config.name in members else 0
    if reserve and format_reserve(reserve) != format_reserve(config.reserve_data_size):
        keys["reserve-data-size"] = format_reserve(reserve)
    if (
        archive.startswith("/")
        and not has_archive(bundle, archive)
        and (not config.archive or config.archive.location.directory)
    ):
        keys["archive"] = (keys.get("archive") or {}) | {"to": archive}
    for running in at_rest:
        for name, value in (("encrypt", running["encrypt"]), ("compress", running["compress"])):
            if value != "none":
                keys["at-rest"] = (keys.get("at-rest") or {}) | {name: value}
    if keys == parse_config(text):
        return bundle
    files = {**bundle.files, NODE_CONFIG: format_config(keys).encode()}
    return replace(bundle, files=files, revision=next_revision(bundle.revision))


def has_archive(bundle: Bundle, archive: str) -> bool:
    """Tell whether a bundle's node would use this archive, or none if it is ""."""
    own = parse_text(bundle.files[NODE_CONFIG].decode(errors="replace")).archive
    return (own.to if own else "").rstrip("/") == archive.rstrip("/")


def encrypts_archive(bundle: Bundle) -> bool:
    archive = parse_text(bundle.files[NODE_CONFIG].decode(errors="replace")).archive
    return archive is not None and archive.encrypt is not None
