"""Defines the `kingbus ca` subcommands, which show and rotate the cluster's built-in certificate authority."""

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any

import typer

from kingbus.cli.ca import client_certificates
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, AdminUrlOption, JsonOutputOption, TokenFileOption
from kingbus.cli.common.output import print_stdout, show_json
from kingbus.cli.config.file import cluster_key_file_path, load_config_or_print_problems
from kingbus.cli.key import ForceRotationOption, warn_of_clients

ca_group = typer.Typer(name="ca", help="The cluster's certificate authority.", no_args_is_help=True)

_LocalNodeConfigOption = Annotated[
    Path | None,
    typer.Option(
        "--config",
        help="Derive the CA from the cluster key of the local node with this configuration file, "
        "without contacting a node.",
    ),
]


@ca_group.command()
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


@ca_group.command("rotate")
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


ca_group.command()(client_certificates.issue)
ca_group.command()(client_certificates.issued)
ca_group.command()(client_certificates.revoke)
ca_group.command()(client_certificates.revoked)
