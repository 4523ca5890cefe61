"""Says which keys must have the same value at every member, and makes their values comparable. No I/O.

A key belongs here if a difference changes what is kept, archived, announced or protected, depending on which member
leads or is reached. Keys that describe one machine, only tune speed, or are overruled by the log may differ.
"""

import hashlib

from kingbus.daemon.config.model import Config


def digest_shared_keys(config: Config) -> dict[str, str]:
    """Map each key that must agree to a digest of its effective value, since a webhook's URL can be a secret.

    The keys of a missing section are left out, so that only the section's first key differs. Members of other releases
    compare these digests too, so a key must keep the form of its value.
    """
    retain, archive, events, tls = config.retain, config.archive, config.events, config.server_tls
    values: dict[str, object] = {
        "reserve-overflow": config.reserve_overflow,
        "retain.for": retain.keep_for,
        "retain.files-min": retain.files_min,
        "retain.replicas-for": retain.replicas_for,
        # Each machine may mount a share elsewhere, and `archive/node/sharing.py` compares what the directories hold.
        "archive.to": archive and ("directory" if archive.location.directory else archive.to.rstrip("/")),
        "events.webhook": events and events.webhook,
        "tls.server.mode": tls.mode,
    }
    if archive is not None:
        values |= {
            "archive.compression": archive.compression,
            "archive.serve": archive.serve,
            "archive.open-every": archive.open_every,
            "archive.keep": archive.keep,
            "archive.keep-size": archive.keep_size,
            "archive.encrypt": archive.encrypt is not None,
        }
        if archive.encrypt is not None:
            values["archive.encrypt.read-clear"] = archive.encrypt.read_clear
    if events is not None:
        values["events.token-file"] = events.token_file is not None
    return {key: _digest(value) for key, value in values.items()}


def _digest(value: object) -> str:
    text = repr(float(value) if isinstance(value, int) else value)
    return hashlib.sha256(text.encode()).hexdigest()[:16]
