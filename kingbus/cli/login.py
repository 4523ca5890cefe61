"""`kingbus login`, `logout` and `ca show`: the authority that commands trust, and their
credentials.

A cluster's authority is taken from --ca, from the cluster key of this machine's node, or from the
node itself, if its fingerprint is the one that the user knows.
"""

import sys
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from kingbus.cli import logins
from kingbus.cli.common import (
    DEFAULT_ADMIN_URL,
    Admin,
    Json,
    TokenFile,
    UsageError,
    client,
    complain,
    is_url,
    read_token,
    say,
    show_json,
)
from kingbus.cli.trust import trust_for

if TYPE_CHECKING:
    from kingbus.admin.client_tls import ClientTls
    from kingbus.config import Config

authority = typer.Typer(help="The cluster's certificate authority.", no_args_is_help=True)

_KEY_SECONDS_MAX = 5.0
_OwnConfig = Annotated[
    Path | None,
    typer.Option("--config", help="Configuration of this machine's node: no other node is asked."),
]


@authority.callback()
def _group() -> None:
    """The cluster's certificate authority."""


@authority.command()
def show(
    config: _OwnConfig = None,
    admin: Admin = DEFAULT_ADMIN_URL,
    token_file: TokenFile = None,
    as_json: Json = False,
) -> None:
    """Print the authority's certificate (PEM) and fingerprint, for --ca and other clients."""
    if config is None:
        with client(admin, token_file) as api:
            found = api.ask("GET", "/authority")
    else:
        found = _of_node(config)
    if as_json:
        show_json(found)
        return
    say(f"# SHA-256 of the authority's public key: {found['fingerprint']}")
    say(found["certificate"].rstrip())


def login(
    url: Annotated[str, typer.Argument(help="Admin URL of any member.")] = "",
    config: Annotated[
        Path | None,
        typer.Option("--config", help="Use URL, authority and token of this machine's node."),
    ] = None,
    fingerprint: Annotated[
        str,
        typer.Option("--fingerprint", help="The authority's fingerprint, as `ca show` prints it."),
    ] = "",
    token_file: TokenFile = None,
) -> None:
    """Store admin URL, authority and credentials for later commands."""
    found = _config(config) if config is not None else None
    url = (url or (str(found.admin_url) if found is not None else "")).rstrip("/")
    if not is_url(url):
        raise UsageError("give the admin URL of a member: kingbus login https://HOST:PORT")
    if token_file is None and found is not None:
        token_file = found.auth.token_file
    token = read_token(token_file)
    tls = None
    if url.startswith("https:"):
        if found is not None:
            tls = _trusted_on_member(url, found, fingerprint)
        else:
            tls = _trusted(url, trust_for(None), fingerprint)
    made = _checked(url, tls, token.reveal() if token is not None else "")
    file = logins.store(logins.load().with_login(made))
    say(f"logged in to {url}; stored in {file}")


def logout(
    url: Annotated[str, typer.Argument(help="Admin URL (default: the latest login's).")] = "",
) -> None:
    """Forget what `kingbus login` stored for a cluster."""
    known = logins.load()
    url = (url or (known.all[0].urls[0] if known.all else "")).rstrip("/")
    left = known.without(url)
    if left == known:
        raise UsageError(f"there is no login for {url}" if url else "there is no login")
    logins.store(left)
    say(f"logged out of {url}")


def _trusted_on_member(url: str, config: "Config", fingerprint: str) -> "ClientTls":
    """Like `_trusted`, but with the cluster key.

    A new cluster has a key only a moment after its nodes are ready, and its nodes have no
    certificates before.
    """
    from kingbus.admin.client import AdminApiError, AdminClient, UntrustedError
    from kingbus.admin.client_tls import ClientTls

    key_file, deadline = _key_file(config), time.monotonic() + _KEY_SECONDS_MAX
    while True:
        try:
            if not key_file.exists():
                with AdminClient(url, tls=ClientTls(verifies=False)) as api:
                    api.ask("GET", "/authority")
            return _trusted(url, trust_for(None, [key_file]), fingerprint)
        except AdminApiError as error:
            if isinstance(error, UntrustedError) and config.admin_tls.cert is not None:
                hint = f"--ca must name the authority that signed {config.admin_tls.cert}"
                raise AdminApiError(str(error), hint=hint) from error
            is_early = error.status == 503 or isinstance(error, UntrustedError)
            if not is_early or time.monotonic() > deadline:
                raise
        time.sleep(0.2)


def _trusted(url: str, tls: "ClientTls", fingerprint: str) -> "ClientTls":
    """The settings that verify the node from now on. Sends no credentials."""
    from kingbus.admin.client import AdminClient, UntrustedError

    if not fingerprint:
        try:
            with AdminClient(url, tls=tls) as api:
                return _with_own(tls, api.ask("GET", "/authority"))
        except UntrustedError:
            if tls.authorities:
                raise
    open_tls = replace(tls, verifies=False)
    with AdminClient(url, tls=open_tls) as api:
        told = api.ask("GET", "/authority")
    each_first = (next(_certificates(each)) for each in (told["certificate"], *_former(told)))
    known = dict(each_first)
    found = _check(url, list(known), fingerprint)
    tls = replace(tls, authorities=known[found], origin="the authority with this fingerprint")
    with AdminClient(url, tls=tls) as api:
        return _with_own(tls, api.ask("GET", "/authority"))


def _former(told: dict[str, Any]) -> list[str]:
    """The former authorities; none from a node of an earlier version."""
    return list(told.get("former", ()))


def _with_own(tls: "ClientTls", told: dict[str, Any]) -> "ClientTls":
    """The settings with the authority's later generations, if it is the cluster's own."""
    known = {print_of for print_of, _ in _certificates(tls.authorities)}
    own = {print_of for print_of, _ in _certificates("".join(_former(told)))}
    if not known:
        return tls
    if known.isdisjoint({told["fingerprint"], *own}):
        # Other members may still show certificates that the cluster issued.
        return replace(tls, authorities=tls.authorities + told["certificate"])
    return replace(tls, authorities=told["certificate"], also_system=False)


def _check(url: str, found: list[str], fingerprint: str) -> str:
    """The fingerprint that the user trusts: the authority's own, which is the first one found, or
    that of a former one. Raises UsageError for any other.
    """
    wanted = fingerprint.lower().removeprefix("sha256:").replace(":", "")
    if wanted:
        if wanted not in found:
            raise UsageError(
                f"--fingerprint: the authority of {url} has {found[0]}",
                hint="another server may be answering; compare with `kingbus ca show` on a member",
            )
        return wanted
    if not sys.stdin.isatty():
        raise UsageError(
            f"the certificate of {url} is not signed by an authority that this system trusts",
            hint="give --ca, or --fingerprint as `kingbus ca show --config FILE` prints it on a "
            "member",
        )
    complain(f"The cluster's authority has the fingerprint {found[0]}.")
    if not typer.confirm("Does `kingbus ca show` on a member print the same?", err=True):
        raise typer.Abort
    return found[0]


def _checked(url: str, tls: "ClientTls | None", token: str) -> logins.Login:
    """The login to store, once the node has accepted the credentials."""
    from kingbus.admin.client import AdminApiError, AdminClient
    from kingbus.secrets import Secret

    while True:
        with AdminClient(url, token=Secret(token) if token else None, tls=tls) as api:
            try:
                members = api.ask("GET", "/cluster")
                told = api.ask("GET", "/authority") if tls is not None else {}
            except AdminApiError as error:
                if error.status != 401 or token or not sys.stdin.isatty():
                    raise
                token = typer.prompt(
                    "Token, or NAME:PASSWORD of an account", hide_input=True, err=True
                ).strip()
                continue
        break
    others = [each for member in members for each in member["adminURLs"] if each != url]
    return logins.Login(
        urls=(url, *others),
        authorities=tls.authorities if tls is not None else "",
        is_own=tls is not None and tls.authorities == told["certificate"],
        token=token,
        certificate=tls.certificate if tls is not None else "",
        key=tls.key.reveal() if tls is not None else "",
    )


def _certificates(text: str) -> Iterator[tuple[str, str]]:
    """Fingerprint and PEM of each certificate whose key has the type of the authority's."""
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.hazmat.primitives.serialization import Encoding

    from kingbus.authority import fingerprint_of
    from kingbus.certificate_files import UNREADABLE

    try:
        found = x509.load_pem_x509_certificates(text.encode()) if text else []
    except UNREADABLE as error:
        raise UsageError(f"the authority's certificate is unreadable: {error}") from None
    for each in found:
        key = each.public_key()
        if isinstance(key, ec.EllipticCurvePublicKey):
            yield fingerprint_of(key), each.public_bytes(Encoding.PEM).decode()


def _config(file: Path) -> "Config":
    from kingbus.cli.run import load

    return load(file)


def _key_file(config: "Config") -> Path:
    from kingbus.storage.log_keys import KEY_FILE

    return config.cluster_key_file or config.data_dir / KEY_FILE


def _of_node(file: Path) -> dict[str, str]:
    """The data of `GET /authority`, from the node's own cluster key. Raises SecretError."""
    from kingbus.authority_note import noted_trust
    from kingbus.secrets import ClusterSecret

    config = _config(file)
    trust = noted_trust(config.data_dir, ClusterSecret.load(_key_file(config)))
    return {"fingerprint": trust.authority.fingerprint, "certificate": trust.accepted()}
