"""Builds a client of the admin API from a command's options and the stored logins.

`require_gtids` refuses a command that needs GTIDs at a relay without them, before the command does anything else.
"""

from collections.abc import Sequence
from dataclasses import replace
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from kingbus.base.errors import KingbusError
from kingbus.base.gtid_texts import SWITCH_GTIDS_ON_HINT, describe_need_for_gtids
from kingbus.base.inputs.values import quote_unless_password
from kingbus.base.net import resolver
from kingbus.base.texts import quote_shell_word
from kingbus.cli.common import logins
from kingbus.cli.common.logins import ClusterIdentity, fetch_cluster_identity
from kingbus.cli.common.option_values import read_token_option
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, GuessedUrl, StoredLoginUrl
from kingbus.cli.common.outcomes import UsageError
from kingbus.cli.common.trust import build_admin_tls_settings, current_https_options, has_ca_option

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminClient
    from kingbus.cli.common.machine_login import MachineLogin


_DEFAULT_URL_HINT = "check that the node is running; if it has another admin-url, use --admin or `kingbus login`"
_GREETING_SECONDS_MAX = 3.0

_cluster_by_url: dict[str, ClusterIdentity] = {}
"""The clusters of the logins that this process has used."""


def create_admin_client(
    admin: str,
    token_file: Path | None,
    *,
    hint: str = "",
    via: str = "",
    announcer: ClusterIdentity | None = None,
    key_files: Sequence[Path] = (),
    data_dir: Path | None = None,
    is_public: bool = False,
    asks_others: bool = True,
) -> AdminClient:
    """Create a client for the admin API at the URL `admin`. Raises UsageError for an invalid URL, token or certificate
    file.
    * `hint` is shown if no node answers and the URL did not come from --admin.
    * `via` is the admin URL of the node whose member list supplied `admin`. The stored login of
      `via` is then used, and the node at `admin` must belong to the same cluster. `announcer`
      identifies that cluster, and is looked up if omitted.
    * `key_files` may contain the cluster key, from which the cluster's CA is derived. `data_dir` belongs to the node
      that uses them.
    * With `is_public` the node's certificate is not verified, so no token may be sent.
    * Without --admin, the client falls back to another member of the stored login if the node is
      down. Commands about one specific node set `asks_others` to False.
    """
    from kingbus.admin.api.client import AdminApiError, AdminClient
    from kingbus.base.security.secrets import Secret
    from kingbus.cli.common.member_client import MemberFailoverAdminClient

    if not is_http_url(admin):
        raise UsageError(f"{quote_unless_password(admin)} is not an admin URL: write http://HOST:PORT")
    token = read_token_option(token_file)
    known = logins.load_stored_logins() if not is_public else logins.StoredClusterLogins()
    login = _find_login(known, via or admin)
    machine = None if login or is_public or key_files else _find_machine_login(via or admin, token_file)
    login = machine.cluster if machine else login
    if login is not None:
        resolver.note_site("login", login.urls)
    elif isinstance(admin, GuessedUrl):
        _require_access_to_own_node(admin)
    others = login.fallback_urls(admin) if login is not None and isinstance(admin, StoredLoginUrl) else ()
    if others and not hint:
        choices = " or ".join(f"--admin {quote_shell_word(each)}" for each in others)
        hint = f"this command is about that one node: start it, or name another with {choices}"
        hint = "" if asks_others else hint
    hints = {"hint": hint or (_DEFAULT_URL_HINT if admin == DEFAULT_ADMIN_URL else "")}
    if token_file is not None:
        hints["token_hint"] = f"{token_file} must have a token of this node, or the NAME:PASSWORD of an account"
    elif machine is not None:
        token = machine.token
        hints["token_hint"] = "the cluster accepts no login from this machine's files: use `kingbus login`"
    elif login is not None and login.token:
        token = Secret(login.token)
        hints["token_hint"] = "the token comes from `kingbus login`: log in again"
    elif login is None and known.all:
        hints["token_hint"] = (
            f"the latest `kingbus login` does not know {admin}: if it is a member's admin-url, log "
            "in again, or give --token-file"
        )
    if token is not None and via.startswith("https:") and not admin.startswith("https:"):
        raise AdminApiError(
            f"{admin} would receive the token unencrypted", hint="configure an https admin-url on that member"
        )
    tls = build_admin_tls_settings(login, key_files, data_dir) if admin.startswith("https:") else None
    if tls is not None and machine is not None and not has_ca_option():
        tls = replace(tls, origin="the authority of this machine's cluster key", also_system=not machine.cluster.is_own)
    if tls is not None and is_public:
        tls = replace(tls, verifies=False)
    options: dict[str, Any] = {name: text for name, text in hints.items() if text}
    options |= {"token": token, "tls": tls}
    is_own = tls is not None and login is not None and login.is_own and not has_ca_option()
    if via and via.rstrip("/") != admin.rstrip("/"):
        announcer = announcer or _fetch_cluster_identity_at_url(via, token_file)
        return MemberFailoverAdminClient(
            admin,
            login=logins.StoredClusterLogin(urls=(via,), identity=announcer),
            is_announced=True,
            is_proved_by_tls=is_own,
            **options,
        )
    if login is None or via or not _uses_stored_login(admin, token_file, login):
        return AdminClient(admin, **options)
    return MemberFailoverAdminClient(
        admin,
        login=login,
        others=others if asks_others else (),
        # Do not update the stored login under --ca, which may trust nodes that the login does not.
        learns=machine is None and not has_ca_option(),
        is_proved_by_tls=is_own,
        **options,
    )


def _find_login(known: logins.StoredClusterLogins, url: str) -> logins.StoredClusterLogin | None:
    """Find the login for a URL, also if it has forgotten that member while this command was running."""
    if (login := known.find_by_url(url, counts_authority=not has_ca_option())) is not None:
        _cluster_by_url[url] = login.identity
        return login
    cluster = _cluster_by_url.get(url, ClusterIdentity())
    return next((each for each in known.all if each.identity.is_same_cluster(cluster)), None)


def _find_machine_login(url: str, token_file: Path | None) -> MachineLogin | None:
    """Use this machine's files for its own cluster, unless the command names both a URL and its own way in."""
    from kingbus.cli.common.machine_login import read_machine_login

    if not isinstance(url, StoredLoginUrl) and (token_file or any(current_https_options().values())):
        return None
    machine = read_machine_login() if url.startswith("https:") else None
    return machine if machine and url.rstrip("/").lower() in machine.cluster.urls else None


def _require_access_to_own_node(url: str) -> None:
    """Advise sudo if this machine has a node that is not at the default URL."""
    from kingbus.admin.api.client import AdminApiError, AdminClient
    from kingbus.cli.common.machine_login import NODE_FOLDER, needs_root

    if not needs_root():
        return
    try:
        with AdminClient(url) as api:
            api.get_health(seconds=_GREETING_SECONDS_MAX)
    except AdminApiError as error:
        if error.status in {0, HTTPStatus.BAD_REQUEST}:
            raise AdminApiError(
                f"you are not logged in, and only root can read in {NODE_FOLDER} how to reach this machine's node",
                hint="repeat the command with sudo, or run `kingbus login URL`",
            ) from error


def _uses_stored_login(admin: str, token_file: Path | None, login: logins.StoredClusterLogin) -> bool:
    """Return whether the command's admin URL or token comes from the login that `kingbus login` stored. Only then must
    the node be verified as a member of that login's cluster.
    """
    return isinstance(admin, StoredLoginUrl) or (token_file is None and bool(login.token))


def _fetch_cluster_identity_at_url(admin: str, token_file: Path | None) -> ClusterIdentity:
    """Ask the node at this admin URL for its cluster's identity, against which other members are verified before they
    are sent credentials. Raises AdminApiError.
    """
    with create_admin_client(admin, token_file) as api:
        return fetch_cluster_identity(api)


def is_http_url(text: str) -> bool:
    """Return whether a text has the form `http://HOST:PORT` or `https://HOST:PORT`."""
    try:
        parts = urlsplit(text)
        # Reject a URL with an @ after the parsed host. Such a URL contains a password with /, ? or
        # #, which made `urlsplit` end the host too early.
        if "@" in parts.path + parts.query + parts.fragment:
            return False
        return parts.scheme in {"http", "https"} and bool(parts.hostname) and parts.port != 0
    except ValueError:  # `urlsplit` raises ValueError if the port is invalid.
        return False


def require_gtids(api: AdminClient, channel: str, feature: str, *, instead: str = "") -> None:
    """Raise KingbusError if the channel pulls by file and position. `instead` says what works without GTIDs."""
    if api.get_binlog_server_nodes(channel=channel).get("by_position"):
        hint = "; ".join(filter(None, [instead, SWITCH_GTIDS_ON_HINT]))
        raise KingbusError(describe_need_for_gtids(feature), hint=hint)
