"""`kingbus login`: stores a cluster's admin URLs, its certificate authority (CA) and the credentials.

The CA is taken from --ca, from the cluster key of this machine's node, or from the node itself if the user confirms its
fingerprint. `kingbus logout` removes a stored login.
"""

import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from kingbus.admin.api.client import AdminApiError, AdminClient, UntrustedError
from kingbus.admin.api.client_tls import ClientTls
from kingbus.base.api_types import AuthorityData
from kingbus.base.files import path_exists
from kingbus.base.security.secrets import Secret
from kingbus.cli.common import logins
from kingbus.cli.common.connection import is_http_url
from kingbus.cli.common.logins import ClusterIdentity, fetch_cluster_identity
from kingbus.cli.common.option_values import read_token_option
from kingbus.cli.common.options import TokenFileOption
from kingbus.cli.common.outcomes import UsageError, ask, is_on_terminal
from kingbus.cli.common.output import print_stderr, print_stdout
from kingbus.cli.common.trust import build_admin_tls_settings
from kingbus.cli.config.file import cluster_key_file_path, load_config_or_print_problems

if TYPE_CHECKING:
    from kingbus.daemon.config import Config


_CLUSTER_KEY_WAIT_SECONDS_MAX = 5.0
_IDENTITY_WAIT_SECONDS_MAX = 2.0


def login(
    url: Annotated[str, typer.Argument(help="Admin URL of any member.")] = "",
    config: Annotated[
        Path | None,
        typer.Option(
            "--config", help="Take the admin URL, CA and token from the local node with this configuration file."
        ),
    ] = None,
    fingerprint: Annotated[
        str, typer.Option("--fingerprint", help="The authority's fingerprint, as `ca show` prints it.")
    ] = "",
    token_file: TokenFileOption = None,
) -> None:
    """Store the admin URL, certificate authority and credentials for later commands.

    An https URL is always verified, with the first available CA: --ca, the CA of a stored login, the CA derived from
    the cluster key, or the system's CAs. Later commands send the token only to nodes of the same cluster.
    """
    found = load_config_or_print_problems(config) if config is not None else None
    url = (url or (str(found.admin_url) if found is not None else "")).rstrip("/")
    if not is_http_url(url):
        raise UsageError("give the admin URL of a member: kingbus login https://HOST:PORT")
    if token_file is None and found is not None:
        token_file = found.auth.token_file
    token = read_token_option(token_file)
    tls = None
    if url.startswith("https:"):
        if found is not None:
            tls = _tls_settings_from_cluster_key(url, found, fingerprint)
        else:
            tls = _confirm_ca_and_build_tls_settings(url, build_admin_tls_settings(None), fingerprint)
    entry = _verify_and_build_login(url, tls, token.reveal() if token is not None else "")
    file = logins.write_logins_file(logins.load_stored_logins().copy_with_login_added(entry))
    print_stdout(f"logged in to {url}; stored in {file}")


def _tls_settings_from_cluster_key(url: str, config: Config, fingerprint: str) -> ClientTls:
    """For `kingbus login --config`, return TLS settings that verify the node with the CA derived from the local node's
    cluster key file.

    Retry for a few seconds, because a newly started cluster creates its key and its nodes' certificates shortly after
    the nodes report ready.
    """
    key_file, deadline = (cluster_key_file_path(config), time.monotonic() + _CLUSTER_KEY_WAIT_SECONDS_MAX)
    while True:
        try:
            if not path_exists(key_file):
                with AdminClient(url, tls=ClientTls(verifies=False)) as api:
                    api.get_authority()
            tls = build_admin_tls_settings(None, [key_file], config.data_dir)
            return _confirm_ca_and_build_tls_settings(url, tls, fingerprint)
        except AdminApiError as error:
            if isinstance(error, UntrustedError) and config.admin_tls.cert is not None:
                hint = f"--ca must name the authority that signed {config.admin_tls.cert}"
                raise AdminApiError(str(error), hint=hint) from error
            is_early = error.status == 503 or isinstance(error, UntrustedError)
            if not is_early or time.monotonic() > deadline:
                raise
        time.sleep(0.2)


def _confirm_ca_and_build_tls_settings(url: str, tls: ClientTls, fingerprint: str) -> ClientTls:
    """During `kingbus login`, return the TLS settings with which later commands will verify the cluster. If the node's
    CA is not trusted yet, the user must confirm the CA's fingerprint. No credentials are sent.
    """
    if not fingerprint:
        try:
            with AdminClient(url, tls=tls) as api:
                return _add_cluster_ca_to_trusted(tls, api.get_authority())
        except UntrustedError:
            if tls.authorities:
                raise
    open_tls = replace(tls, verifies=False)
    with AdminClient(url, tls=open_tls) as api:
        reply = api.get_authority()
    each_first = (next(_parse_ec_certificates(each)) for each in (reply["certificate"], *reply["former"]))
    known = dict(each_first)
    found = _confirm_fingerprint(url, list(known), fingerprint)
    tls = replace(tls, authorities=known[found], origin="the certificate authority with the confirmed fingerprint")
    with AdminClient(url, tls=tls) as api:
        return _add_cluster_ca_to_trusted(tls, api.get_authority())


def _add_cluster_ca_to_trusted(tls: ClientTls, reply: AuthorityData) -> ClientTls:
    """During `kingbus login`, update the trusted CA certificates with the cluster's own CA, which the node sent in
    `reply`.

    If the trusted certificates already include the cluster's current CA or a former one, trust only the current CA from
    now on. Otherwise add the cluster's CA to them. TLS settings that name no CA are returned unchanged.
    """
    known = {fingerprint for fingerprint, _ in _parse_ec_certificates(tls.authorities)}
    own = {fingerprint for fingerprint, _ in _parse_ec_certificates("".join(reply["former"]))}
    if not known:
        return tls
    if known.isdisjoint({reply["fingerprint"], *own}):
        # This node's certificate comes from an external CA. Trust the cluster's built-in CA as well, because other
        # members may use certificates from the built-in CA.
        return replace(tls, authorities=tls.authorities + reply["certificate"])
    return replace(tls, authorities=reply["certificate"], also_system=False)


def _confirm_fingerprint(url: str, found: list[str], fingerprint: str) -> str:
    """Return the CA fingerprint that the user has confirmed, either with --fingerprint or at a prompt.

    `found` has the fingerprints that the node presented: its current CA first, then its former CAs. Raises UsageError
    if --fingerprint matches none of them.
    """
    expected = fingerprint.lower().removeprefix("sha256:").replace(":", "")
    if expected:
        if expected not in found:
            raise UsageError(
                f"--fingerprint: the authority of {url} has {found[0]} as its fingerprint, which does not match",
                hint="another server may be answering; compare with `kingbus ca show` on a member",
            )
        return expected
    if not is_on_terminal():
        raise UsageError(
            f"the certificate of {url} is not signed by an authority that this system trusts",
            hint="give --ca, or --fingerprint as `kingbus ca show --config FILE` prints it on a member",
        )
    print_stderr(f"The cluster's authority has the fingerprint {found[0]}.")
    ask("Does `kingbus ca show` on a cluster member print the same fingerprint?")
    return found[0]


def _verify_and_build_login(url: str, tls: ClientTls | None, token: str) -> logins.StoredClusterLogin:
    """Try the credentials at the node, prompting for them on a terminal if necessary, and return the login to store."""
    while True:
        with AdminClient(url, token=Secret(token) if token else None, tls=tls) as api:
            try:
                members = api.get_cluster()
                reply = api.get_authority() if tls is not None else None
                identity = _wait_for_cluster_identity(api, waits=len(members) > 1)
            except AdminApiError as error:
                if error.status != 401 or token or not is_on_terminal():
                    raise
                token = typer.prompt("Token, or NAME:PASSWORD of an account", hide_input=True, err=True).strip()
                continue
        break
    return logins.StoredClusterLogin(
        urls=(url,),
        authorities=tls.authorities if tls is not None else "",
        is_own=tls is not None and reply is not None and tls.authorities == reply["certificate"],
        token=token,
        identity=identity,
        certificate=tls.certificate if tls is not None else "",
        key=tls.key.reveal() if tls is not None else "",
    ).copy_with_member_urls(members)


def _wait_for_cluster_identity(api: AdminClient, *, waits: bool) -> ClusterIdentity:
    """Fetch the cluster's random id and CA fingerprint for the stored login. With `waits`, retry briefly, because a new
    cluster needs a moment to create these values.

    Without them, later commands could not verify other members, and so could not fall back to those members.
    """
    deadline = time.monotonic() + (_IDENTITY_WAIT_SECONDS_MAX if waits else 0)
    while not (found := fetch_cluster_identity(api)).fingerprint and time.monotonic() < deadline:
        time.sleep(0.2)
    return found


def _parse_ec_certificates(text: str) -> Iterator[tuple[str, str]]:
    """Yield the fingerprint and PEM text of each certificate that has an elliptic-curve key, as the
    cluster's CA does.
    """
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.hazmat.primitives.serialization import Encoding

    from kingbus.base.security.authority import public_key_fingerprint
    from kingbus.base.security.certificate_files import X509_PARSE_ERRORS

    try:
        found = x509.load_pem_x509_certificates(text.encode()) if text else []
    except X509_PARSE_ERRORS as error:
        raise UsageError(f"the authority's certificate is unreadable: {error}") from None
    for each in found:
        key = each.public_key()
        if isinstance(key, ec.EllipticCurvePublicKey):
            yield public_key_fingerprint(key), each.public_bytes(Encoding.PEM).decode()


def logout(url: Annotated[str, typer.Argument(help="Admin URL (default: the latest login's).")] = "") -> None:
    """Forget what `kingbus login` stored for a cluster."""
    known = logins.load_stored_logins()
    url = (url or (known.all[0].urls[0] if known.all else "")).rstrip("/")
    left = known.without(url)
    if left == known:
        raise UsageError(f"there is no login for {url}" if url else "there is no login")
    logins.write_logins_file(left)
    print_stdout(f"logged out of {url}")
