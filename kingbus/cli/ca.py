"""Defines the commands for the cluster's certificates, and for the key from which its built-in authority follows.

`kingbus ca` shows and rotates that authority, and issues, lists and revokes certificates for clients. A client's
private key is created by the command, and is never sent to the cluster. `kingbus key rotate` replaces the secret that
all nodes share (the cluster key) for encrypting stored passwords.
"""

import os
import time
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from kingbus.base.api_types import ClientCertificateData, IssueCertificate, RevokeCertificate
from kingbus.base.errors import KingbusError
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.option_values import create_private_file, parse_duration_option
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, AdminUrlOption, JsonOutputOption, TokenFileOption
from kingbus.cli.common.output import print_stderr, print_stdout, report_change, show_json, show_table
from kingbus.cli.config.file import cluster_key_file_path, load_config_or_print_problems

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminClient


_KEY_ROTATION_POLL_SECONDS = 0.1


ForceRotationOption = Annotated[
    bool, typer.Option("--force", help="Rotate even if this invalidates certificates that clients still use.")
]


def show(
    config: _LocalNodeConfigOption = None,
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Print the cluster's CA certificate (PEM) and its fingerprint, for use with --ca or in other TLS clients."""
    found: Mapping[str, Any]
    if config is None:
        with create_admin_client(admin, token_file) as api:
            found = api.get_authority()
    else:
        found = _derive_ca_from_local_cluster_key(config)
    if as_json:
        show_json(found)
        return
    print_stdout(f"# SHA-256 of the authority's public key: {found['fingerprint']}")
    print_stdout(*found["certificate"].rstrip().splitlines())


def _derive_ca_from_local_cluster_key(file: Path) -> dict[str, str]:
    """Compute the cluster's CA certificate and fingerprint from the cluster key of the node whose configuration is in
    `file`, without contacting any node. Raises SecretError if the key cannot be read.
    """
    from kingbus.base.security.authority import read_ca_generation_file
    from kingbus.base.security.secrets import ClusterKeyring
    from kingbus.cluster.storage.layout import CERTIFICATE_AUTHORITY_FILE

    config = load_config_or_print_problems(file)
    trust = read_ca_generation_file(
        config.data_dir / CERTIFICATE_AUTHORITY_FILE, ClusterKeyring.load(cluster_key_file_path(config))
    )
    return {"fingerprint": trust.authority.fingerprint, "certificate": trust.accepted_authorities_pem()}


def rotate_authority(
    force: ForceRotationOption = False,
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Issue new certificates for the members, and stop accepting their earlier certificates."""
    with create_admin_client(admin, token_file) as api:
        changed = api.post_cluster_ca_rotate({"force": True} if force else None)
        _warn_of_clients(changed.get("clients"))
    if as_json:
        show_json(changed)
    else:
        print_stdout(
            "the members' certificates were rotated: certificates of generation "
            f"{changed['generation']} are valid from now on"
        )


def _warn_of_clients(clients: list[str] | None) -> None:
    """After a rotation of the cluster key or CA, print the clients that need a new TLS certificate, because their
    current certificate becomes invalid at the next rotation.
    """
    if clients:
        print_stderr(f"before the next rotation, issue new certificates to {', '.join(clients)}")


def _wait_for_members_to_use_new_key(api: AdminClient, seconds: float) -> list[str]:
    """After `kingbus key rotate`, wait up to `seconds` until all members have the new cluster key and the old key is
    retired. Return the names of the members that are still pending, or an empty list.
    """
    deadline = time.monotonic() + seconds
    while True:
        status = api.get_cluster_key()
        if status["former_key_id"] is None:
            return []
        if time.monotonic() >= deadline:
            return status["waits_for"] or ["the leader"]
        time.sleep(_KEY_ROTATION_POLL_SECONDS)


def rotate_key(
    force: ForceRotationOption = False,
    wait: Annotated[str, typer.Option("--wait", metavar="DURATION", help="How long to wait for every member.")] = "10s",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Replace the secret key that all nodes share, and re-encrypt the stored passwords with the new key."""
    seconds = parse_duration_option("--wait", wait)
    with create_admin_client(admin, token_file) as api:
        changed = api.post_cluster_key_rotate({"force": True} if force else None)
        _warn_of_clients(changed.get("clients"))
        if changed.get("clients"):
            print_stderr(
                "then run `kingbus ca rotate`: until then, whoever has the former key can issue "
                "certificates for clients"
            )
        changed["waits_for"] = _wait_for_members_to_use_new_key(api, seconds)
    if as_json:
        show_json(changed)
    if changed["waits_for"]:
        raise KingbusError(
            f"the change to key {changed['key_id']} waits for {', '.join(changed['waits_for'])}; "
            "until then the former key stays valid",
            hint="it completes by itself once each member is running or removed; `kingbus status` warns until then",
        )
    if not as_json:
        print_stdout(f"the rotation is complete: the cluster has key {changed['key_id']}")


_LocalNodeConfigOption = Annotated[
    Path | None,
    typer.Option(
        "--config",
        help="Derive the CA from the cluster key of the local node with this configuration file, "
        "without contacting a node.",
    ),
]

_ISSUED_TABLE_COLUMNS = {"name": "NAME", "expires": "EXPIRES", "outdated": "OUTDATED"}
_REVOKED_TABLE_COLUMNS = {"name": "NAME", "revoked": "REVOKED"}


def issue(
    name: Annotated[str, typer.Argument(metavar="NAME", help="The certificate's common name: /CN=NAME.")],
    to: Annotated[Path, typer.Option("--to", help="New file for the certificate and its key, mode 0600.")],
    ttl: Annotated[str, typer.Option("--ttl", metavar="DURATION", help="How long the certificate is valid.")] = "365d",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Issue a TLS client certificate, for an account that requires one or that logs in with it instead of a
    password.
    """
    from cryptography.hazmat.primitives import serialization
    from cryptography.hazmat.primitives.asymmetric import ec

    seconds = int(parse_duration_option("--ttl", ttl))
    key = ec.generate_private_key(ec.SECP256R1())
    public = key.public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    body: IssueCertificate = {"name": name, "public_key": public.decode(), "ttl": seconds}
    opened = create_private_file(to)
    with os.fdopen(opened, "w") as file:
        try:
            with create_admin_client(admin, token_file) as api:
                issued = api.post_authority_certificates(body)
            file.write(issued["certificate"] + private.decode())
        except BaseException:
            to.unlink()
            raise
    if as_json:
        show_json(issued)
    else:
        print_stdout(f"{to}: certificate and key of /CN={name}, valid until {issued['expires']}")


def issued(
    admin: AdminUrlOption = DEFAULT_ADMIN_URL, token_file: TokenFileOption = None, as_json: JsonOutputOption = False
) -> None:
    """List the clients with valid certificates. Certificates marked as outdated become invalid at the next
    `kingbus ca rotate` or `kingbus key rotate`.
    """
    with create_admin_client(admin, token_file) as api:
        _print_certificates(api.get_authority_certificates(), "expires", _ISSUED_TABLE_COLUMNS, as_json=as_json)


def revoke(
    name: Annotated[
        str, typer.Argument(metavar="NAME", help="The certificate's common name, as given to `kingbus ca issue`.")
    ],
    force: Annotated[
        bool, typer.Option("--force", help="Revoke even if no certificate is known to have this name.")
    ] = False,
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Refuse all client certificates issued for a name until now, and end their connections."""
    with create_admin_client(admin, token_file) as api:
        body: RevokeCertificate = {"name": name, "force": True} if force else {"name": name}
        found = api.delete_authority_certificates(body)
    _print_certificates(found, "revoked", _REVOKED_TABLE_COLUMNS, as_json=as_json)
    report_change(f"revoked the certificates of /CN={name}", as_json=as_json)


def revoked(
    admin: AdminUrlOption = DEFAULT_ADMIN_URL, token_file: TokenFileOption = None, as_json: JsonOutputOption = False
) -> None:
    """List the revoked client certificates."""
    with create_admin_client(admin, token_file) as api:
        _print_certificates(api.get_authority_certificates(), "revoked", _REVOKED_TABLE_COLUMNS, as_json=as_json)


def _print_certificates(
    found: list[ClientCertificateData], state: Literal["expires", "revoked"], columns: dict[str, str], *, as_json: bool
) -> None:
    """Print client certificates as a table or as JSON. With `state` "expires", print only the valid certificates; with
    "revoked", print only the revoked certificates.
    """
    shown = [each for each in found if each[state]]
    show_table(shown, columns, as_json=as_json)
