"""Defines the `kingbus ca` subcommands, which show and rotate the cluster's built-in certificate authority, and issue,
list and revoke certificates for clients.

A client's private key is created by the command, and is never sent to the cluster.
"""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, Literal

import typer

from kingbus.base.api_types import ClientCertificateData, IssueCertificate, RevokeCertificate
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.option_values import create_private_file, parse_duration_option
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, AdminUrlOption, JsonOutputOption, TokenFileOption
from kingbus.cli.common.output import print_stdout, report_change, show_json, show_table
from kingbus.cli.config.file import cluster_key_file_path, load_config_or_print_problems
from kingbus.cli.key import ForceRotationOption, warn_of_clients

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
        warn_of_clients(changed.get("clients"))
    if as_json:
        show_json(changed)
    else:
        print_stdout(
            "the members' certificates were rotated: certificates of generation "
            f"{changed['generation']} are valid from now on"
        )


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
