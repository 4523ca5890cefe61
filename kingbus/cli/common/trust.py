"""Defines and evaluates --ca, --cert and --key, the TLS options for connecting to the admin API over https.

The options are added automatically to every command that uses the admin API, so the command functions need not declare
them.
"""

import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from kingbus.base.files import path_exists
from kingbus.cli.common.outcomes import UsageError, as_usage_error

if TYPE_CHECKING:
    from kingbus.admin.api.client_tls import ClientTls
    from kingbus.base.security.secrets import ClusterKeyring
    from kingbus.cli.common.logins import StoredClusterLogin


@dataclass(slots=True)
class _HttpsOptions:
    """The values of --ca, --cert and --key for the running command."""

    ca: Path | None = None
    cert: Path | None = None
    key: Path | None = None


def make_value_storing_option_factory(record: object) -> Callable[..., Any]:
    """Return a replacement for `typer.Option` whose options store their value as an attribute of `record`, named after
    the parameter.

    The value is not passed to the command's function, so such an option can be added to any command without changing
    its signature.
    """

    def store(parameter: typer.CallbackParam, value: Any) -> Any:
        setattr(record, parameter.name or "", value)
        return value

    return partial(typer.Option, callback=store, expose_value=False, readable=False)


_current_https_values = _HttpsOptions()
_recording_option = make_value_storing_option_factory(_current_https_values)


def declare_https_options(
    ca: Annotated[
        Path | None,
        _recording_option(
            "--ca", envvar="KINGBUS_CA", help="PEM file with the CA certificate that verifies an https admin URL."
        ),
    ] = None,
    cert: Annotated[
        Path | None,
        _recording_option("--cert", envvar="KINGBUS_CERT", help="Client certificate, if the node needs one."),
    ] = None,
    key: Annotated[
        Path | None,
        _recording_option("--key", envvar="KINGBUS_KEY", help="The key of --cert (default: in the same file)."),
    ] = None,
) -> None:
    """Declare --ca, --cert and --key for `add_options_beside`. Every subcommand that uses the admin API gets them,
    which is recognized by its --token-file option. This function is never called.
    """


def current_https_options() -> dict[str, Path | None]:
    """Return the running command's --ca, --cert and --key, so that a suggested command can repeat them."""
    return {"--ca": _current_https_values.ca, "--cert": _current_https_values.cert, "--key": _current_https_values.key}


def reset_https_options() -> None:
    """Reset --ca, --cert and --key after a command has ended, because its process may run another command."""
    _current_https_values.ca = _current_https_values.cert = _current_https_values.key = None


def add_options_beside(option: str, command: Any, declare: Callable[..., None]) -> None:
    """Add the options of `declare` to the command and to all its subcommands, wherever `option` is among their own."""
    template = typer.Typer(add_completion=False)
    template.command()(declare)
    options, left = typer.main.get_command(template).params, [command]
    while left:
        each = left.pop()
        if any(option in parameter.opts for parameter in each.params):
            each.params.extend(options)
        left.extend(getattr(each, "commands", {}).values())


def replace_ca_option(file: Path) -> None:
    """Let the clients that are created from now on verify the nodes with another file."""
    _current_https_values.ca = file


def has_ca_option() -> bool:
    """Return whether the running command was given a CA with --ca."""
    return _current_https_values.ca is not None


def build_admin_tls_settings(
    login: StoredClusterLogin | None, key_files: Sequence[Path] = (), data_dir: Path | None = None
) -> ClientTls:
    """Build the TLS settings for connecting to the admin API. Raises UsageError for unusable certificate files.

    The node's certificate is verified with the first available CA: the --ca file, the CA stored by `kingbus login`, or
    the CA derived from a cluster key in `key_files`. `data_dir` belongs to the node that uses those files.
    """
    from kingbus.admin.api.client_tls import ClientTls
    from kingbus.base.security.secrets import Secret

    certificate, key = _read_client_certificate()
    if not certificate and login is not None:
        certificate, key = login.certificate, login.key
    tls = ClientTls(certificate=certificate, key=Secret(key))
    if _current_https_values.ca is not None:
        text = read_ca_certificates(_current_https_values.ca)
        return replace(tls, authorities=text, origin=str(_current_https_values.ca))
    if login is not None and login.authorities:
        origin = "the authority that `kingbus login` stored"
        return replace(tls, authorities=login.authorities, origin=origin)
    for file in key_files:
        if path_exists(file):
            text = derive_authorities(file, data_dir)
            origin = f"the authority of the cluster key {file}, or one that this system trusts"
            return replace(tls, authorities=text, also_system=True, origin=origin)
    return tls


def derive_authorities(key_file: Path, data_dir: Path | None) -> str:
    """Return the CA certificates that follow from a cluster key file, as PEM."""
    from kingbus.base.security.authority import all_ca_generations_pem

    return "".join(map(all_ca_generations_pem, _read_trusted_keys(key_file, data_dir)))


def _read_trusted_keys(file: Path, data_dir: Path | None) -> list[ClusterKeyring]:
    """Return the keys in `file` whose CA the members may use. A former key may have leaked, and is left out if known.

    A node's own file begins with the current key. An operator's file begins with the next key until `key rotate`.
    """
    from kingbus.base.security.authority import read_ca_generation_file
    from kingbus.base.security.secrets import ClusterKeyring
    from kingbus.cluster.storage.layout import CERTIFICATE_AUTHORITY_FILE, CLUSTER_KEY_FILE

    first = ClusterKeyring.load(file)
    if data_dir is not None:
        if file.resolve() == data_dir.resolve() / CLUSTER_KEY_FILE:
            return [first]
        # From its first rotation on, the node notes which key is in use.
        if os.access(note := data_dir / CERTIFICATE_AUTHORITY_FILE, os.R_OK):
            current = read_ca_generation_file(note, first).secret
            return [first] if current == first else [first, current]
    return [first, *first.decrypt_only_keys]


def read_ca_certificates(file: Path, option: str = "--ca") -> str:
    """Read the CA certificates in a PEM file. Raises UsageError if the file is unusable or outdated."""
    from kingbus.base.security.certificate_files import CertificateError, read_ca_bundle

    with as_usage_error(f"{option}:", CertificateError):
        found = read_ca_bundle(file)
        if problem := found.validity_problem(datetime.now(UTC)):
            raise CertificateError("ca", problem)
    return found.reencoded_certificates_pem


def _read_client_certificate() -> tuple[str, str]:
    """Read the client certificate and key of --cert and --key as PEM; return two empty strings without --cert."""
    from kingbus.base.security.certificate_files import CertificateError, read_certificate_and_key

    if _current_https_values.cert is None:
        if _current_https_values.key is not None:
            raise UsageError("--key: --cert is needed, too")
        return "", ""
    with as_usage_error("--cert:", CertificateError):
        pair = read_certificate_and_key(
            _current_https_values.cert, _current_https_values.key or _current_https_values.cert
        )
        if problem := pair.validity_problem(datetime.now(UTC)):
            raise CertificateError("cert", problem)
    return pair.certificate_chain_pem.decode("latin-1"), pair.key.decode("latin-1")
