"""Compares and merges the settings of a source key by key, under the names that a node's file has for them. No I/O."""

from collections.abc import Collection, Mapping
from typing import Final

from kingbus.admin.channels.held_semi_sync import release_semi_sync
from kingbus.base.pb.command_pb2 import SourceConfig, TlsOptions
from kingbus.base.texts import quote_shell_words
from kingbus.mysql.servers.server_info import AUTO_MODE, DEFAULT_SOURCE_TIMEOUT_SECONDS, GTID_MODE
from kingbus.relay.source.session_plan import encode_connect_timeout_for_raft, get_requested_mode

ADDRESS: Final = "addr"
"""The first address, which names the source."""
CANDIDATES: Final = "addrs"
"""The other addresses."""
ADDRESS_KEYS: Final = frozenset({ADDRESS, CANDIDATES})
LOGIN_KEYS: Final = frozenset({"user", "login"})
SETTLED_KEYS: Final = frozenset({"mode", "start-from", "flavor"})
"""The keys that the relay may fill in by itself."""
_DEFAULTS: Final = {"flavor": "auto", "compression": "none", "follow": "auto", "login": "password"}
"""The words for the settings that the log stores as an empty text."""
_TLS_FILES: Final = ("ca", "cert", "key")


def list_values(config: SourceConfig) -> dict[str, str]:
    """Return what the operator has asked for, by key, as `kingbus source set` takes it."""
    return {
        ADDRESS: ",".join(config.addresses[:1]),
        CANDIDATES: ",".join(config.addresses[1:]),
        "user": config.user,
        "semi-sync": str(release_semi_sync(config).semi_sync).lower(),
        "server-id": str(config.server_id),
        "server-uuid": config.server_uuid,
        "start-from": config.start_from,
        "mode": get_requested_mode(config) or GTID_MODE,
        **{key: getattr(config, key) or default for key, default in _DEFAULTS.items()},
        "connect-timeout": f"{config.connect_timeout or DEFAULT_SOURCE_TIMEOUT_SECONDS:.0f}s",
        "aws-region": config.aws_region,
        "tls.mode": config.tls.mode or "preferred",
        **{f"tls.{name}": getattr(config.tls, name) for name in _TLS_FILES},
    }


def build_config(values: Mapping[str, str]) -> SourceConfig:
    """Undo `list_values`."""
    flavor, compression, follow, login = ("" if values[key] == word else values[key] for key, word in _DEFAULTS.items())
    return SourceConfig(
        addresses=dict.fromkeys(filter(None, (values[ADDRESS], *values[CANDIDATES].split(",")))),
        user=values["user"],
        semi_sync=values["semi-sync"] == "true",
        server_id=int(values["server-id"]),
        server_uuid=values["server-uuid"],
        start_from=values["start-from"],
        mode=values["mode"],
        flavor=flavor,
        compression=compression,
        follow=follow,
        login=login,
        connect_timeout=encode_connect_timeout_for_raft(int(values["connect-timeout"].removesuffix("s"))),
        aws_region=values["aws-region"],
        tls=TlsOptions(mode=values["tls.mode"], **{name: values[f"tls.{name}"] for name in _TLS_FILES}),
    )


def find_differing_keys(wanted: Mapping[str, str], held: Mapping[str, str], *, has_files: bool) -> list[str]:
    """List the keys whose wanted value is not in use. What is left to the relay does not differ, nor a past start."""
    left_open = {key for key in ("mode", "flavor") if wanted[key] == "auto"}
    if has_files or not wanted["start-from"]:
        left_open.add("start-from")
    return [key for key in held if wanted[key] != held[key] and key not in left_open]


def merge_values(
    wanted: Mapping[str, str], held: Mapping[str, str], changed: Collection[str], *, source: str, has_files: bool
) -> dict[str, str]:
    """Return `held` with the `changed` keys of `wanted`. `source` is the address that the relay has chosen.

    Only a changed first address replaces that source, so a longer or shorter list undoes no failover.
    """
    differing = find_differing_keys(wanted, held, has_files=has_files)
    merged = dict(held) | {key: wanted[key] for key in differing if key in changed}
    if not ADDRESS_KEYS.isdisjoint(changed):
        first = wanted[ADDRESS] if ADDRESS in changed else source
        others = (each for each in (wanted[ADDRESS], *wanted[CANDIDATES].split(",")) if each not in {"", first})
        merged |= {ADDRESS: first, CANDIDATES: ",".join(others)}
    if not has_files:
        # What was chosen for another server, or in another mode, says nothing.
        if wanted["mode"] == AUTO_MODE and not {ADDRESS, "mode", "start-from"}.isdisjoint(changed):
            merged["mode"] = AUTO_MODE
        if merged["mode"] == AUTO_MODE or merged["mode"] != held["mode"]:
            merged["start-from"] = wanted["start-from"]
        if "flavor" in changed:
            merged["flavor"] = wanted["flavor"]
    elif merged["mode"] != held["mode"]:
        merged["start-from"] = "earliest"
    return merged


def format_commands(wanted: Mapping[str, str], keys: Collection[str], *, switches: bool, password_file: str) -> str:
    """Return the commands that store the wanted values of `keys`. With `switches`, the relay must fail over."""
    words: list[str] = []
    if not ADDRESS_KEYS.isdisjoint(keys):
        words += ["--addr", ",".join(filter(None, (wanted[ADDRESS], wanted[CANDIDATES])))]
    for key in (each for each in keys if each not in {*ADDRESS_KEYS, "server-uuid"}):
        if key == "semi-sync":
            words.append("--semi-sync" if wanted[key] == "true" else "--no-semi-sync")
        else:
            words += ["--tls" if key == "tls.mode" else f"--{key.replace('.', '-')}", wanted[key]]
    if password_file and not LOGIN_KEYS.isdisjoint(keys):
        words += ["--password-file", password_file]
    steps = [f"`kingbus source set {quote_shell_words(words)}`"] if words else []
    if steps and list(keys) != ["semi-sync"]:
        steps = ["`kingbus source stop`", *steps, "`kingbus source start`"]
    if steps and switches:
        steps.insert(0, f"`kingbus source failover --to {quote_shell_words([wanted[ADDRESS]])}`")
    if "server-uuid" in keys:
        steps.append("for server-uuid, send `syncer_uuid` to PATCH /binlog/syncer/config while the receiver is stopped")
    return ", ".join(steps)
