"""Stores the logins of `kingbus login`: each cluster's admin URLs, its identity, its certificate authority and the
credentials.

They are in one JSON file that only its owner may read, in `$XDG_CONFIG_HOME/kingbus` or `~/.config/kingbus`. Commands
without a URL use the latest login.

Before the CLI sends a node any credentials, it finds out which cluster the node belongs to. This uses a random identity
that each cluster generates. Cluster ids and member ids are not unique enough: they are derived from the configuration,
so clusters created from the same configuration share them.
"""

import json
import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self
from urllib.parse import urlsplit

from kingbus.base.files import replace_file_atomically
from kingbus.base.security.secrets import is_private_file, make_private_hint
from kingbus.cli.common.outcomes import UsageError

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminClient
    from kingbus.base.api_types import MemberData


LOGINS_FILE_NAME = "logins.json"
LOGINS_PATH_ENV_VARIABLE = "KINGBUS_LOGINS"
_OTHER_FILE_HINT = f"set {LOGINS_PATH_ENV_VARIABLE} to a file that this user can write, for this and later commands"

IDENTITY_REQUEST_SECONDS_MAX = 3.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterIdentity:
    """The values that tell one kingbus cluster from another: a random id that the cluster generated (`drawn`), and the
    fingerprint of its certificate authority. Each is empty if unknown.
    """

    drawn: str = ""
    fingerprint: str = ""

    def is_same_cluster(self, other: ClusterIdentity) -> bool | None:
        """Return whether both identities belong to the same cluster, or None if that cannot be determined.

        A cluster has no random id until its first leader draws one, only the CA fingerprint. Equal fingerprints prove
        a match, but different fingerprints prove nothing, because the CA changes when the cluster key is rotated.
        """
        if self.drawn and other.drawn:
            return self.drawn == other.drawn
        return True if self.fingerprint and self.fingerprint == other.fingerprint else None


def fetch_cluster_identity(api: AdminClient, *, seconds: float = IDENTITY_REQUEST_SECONDS_MAX) -> ClusterIdentity:
    """Ask a node, without sending credentials, for its cluster's random id and CA fingerprint. An HTTP error gives an
    empty identity.

    Raises AdminApiError only if the node does not answer.
    """
    from kingbus.admin.api.client import AdminApiError

    try:
        reply = api.ask_without_token("/authority", seconds=seconds)
    except AdminApiError as error:
        if not error.status:
            raise
        return ClusterIdentity()
    if not isinstance(reply, dict):
        return ClusterIdentity()
    return ClusterIdentity(drawn=str(reply.get("identity") or ""), fingerprint=str(reply.get("fingerprint") or ""))


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredClusterLogin:
    """The data that `kingbus login` stores for one cluster. `urls` are the members' admin URLs, starting with the URL
    that the user gave.

    `is_own` means that the trusted CA is the cluster's built-in CA, which signs certificates for no other servers.
    `identity` is used to detect a node of another cluster at one of the URLs.
    """

    urls: tuple[str, ...]
    authorities: str = ""
    is_own: bool = False
    token: str = field(default="", repr=False)
    certificate: str = ""
    key: str = field(default="", repr=False)
    identity: ClusterIdentity = field(default_factory=ClusterIdentity)
    begins_with_member: bool = False
    """Whether a member has announced the first URL, which is therefore no alias and no load balancer."""

    @classmethod
    def from_json(cls, data: dict[str, Any]) -> Self:
        """Build a login from its stored JSON object. Raises TypeError or KeyError if the object is invalid."""
        return cls(**{**data, "urls": tuple(map(str, data["urls"]))})

    def fallback_urls(self, url: str) -> tuple[str, ...]:
        """Return the admin URLs of the other cluster members that the CLI can try if the member at `url` is down.

        Only URLs with the same scheme qualify, so that credentials meant for https are never sent over http. If `url`
        is remote, loopback URLs are excluded, because they would lead to this machine.
        """
        scheme = urlsplit(url).scheme
        return tuple(
            each
            for each in self.urls
            if each != url and each.startswith(f"{scheme}:") and (_is_loopback_url(url) or not _is_loopback_url(each))
        )

    def copy_with_member_urls(self, members: Sequence[MemberData]) -> Self:
        """Return a copy of this stored login with the admin URLs of the cluster's current members.

        The first URL stays first until its member is removed, because commands about a single node use it by default.
        """
        first, announced = self.urls[0], [url for each in members for url in each["adminURLs"]]
        # A member that replaces a lost one may not have announced the same URL yet.
        if self.begins_with_member and first not in announced and all(each["adminURLs"] for each in members):
            first = next(iter(replace(self, urls=tuple(announced)).fallback_urls(first)), first)
        urls = tuple(dict.fromkeys([first, *announced]))
        return replace(self, urls=urls, begins_with_member=self.begins_with_member or first in announced)


def _is_loopback_url(url: str) -> bool:
    host = url.partition("://")[2]
    return host.startswith(("127.", "localhost:", "[::1]", "0.0.0.0:", "[::]"))


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredClusterLogins:
    """All cluster logins that `kingbus login` has stored for this user, the most recent first."""

    all: tuple[StoredClusterLogin, ...] = ()

    def find_by_url(self, url: str, *, counts_authority: bool = True) -> StoredClusterLogin | None:
        """Return the stored `kingbus login` data for an admin URL, or None.

        A member that joined after the login has an unknown URL. For an unknown https URL, the most recent login is
        returned if that login trusts only the cluster's built-in CA, because the TLS handshake then proves membership
        before credentials are sent. Pass `counts_authority=False` to disable this, as when --ca names another CA.
        """
        url = url.rstrip("/")
        # Prefer the stored login for which the user typed exactly this URL, because the member lists of two clusters
        # may contain the same loopback URL.
        for login in sorted(self.all, key=lambda each: each.urls[0] != url):
            if url in login.urls:
                return login
        latest = self.all[0] if self.all else None
        is_proved = latest is not None and latest.is_own and counts_authority
        if is_proved and url.startswith("https:"):
            return latest
        return None

    def copy_with_login_added(self, login: StoredClusterLogin) -> StoredClusterLogins:
        """Return a copy of the stored logins with `login` added as the most recent. An older login that shares an admin
        URL is dropped, unless it is known to be for a different cluster and was made with a different URL.
        """
        others = (
            each
            for each in self.all
            if not set(each.urls) & set(login.urls)
            or (each.urls[0] != login.urls[0] and each.identity.is_same_cluster(login.identity) is False)
        )
        return replace(self, all=(login, *others))

    def without(self, url: str) -> StoredClusterLogins:
        """Return the logins except those that contain this URL."""
        return replace(self, all=tuple(each for each in self.all if url not in each.urls))


def logins_file_path() -> Path | None:
    """Return the path of the logins file, or None if the user has no home directory, as in many containers."""
    if named := os.environ.get(LOGINS_PATH_ENV_VARIABLE):
        return Path(named)
    base = os.environ.get("XDG_CONFIG_HOME")
    try:
        return (Path(base) if base else Path.home() / ".config") / "kingbus" / LOGINS_FILE_NAME
    except RuntimeError:
        return None


def load_stored_logins() -> StoredClusterLogins:
    """Read the logins file. Raises UsageError if the file is invalid or readable by other users.

    There are no logins if the file is missing, or if the home directory is unknown or closed to this user.
    """
    file = logins_file_path()
    if file is None or not (os.environ.get(LOGINS_PATH_ENV_VARIABLE) or os.access(file.parent, os.F_OK)):
        return StoredClusterLogins()
    try:
        is_private = is_private_file(file)
        text = file.read_text(encoding="utf-8")
    except FileNotFoundError, NotADirectoryError:
        return StoredClusterLogins()
    except OSError as error:
        raise UsageError(f"{file}: {error.strerror}") from None
    except UnicodeDecodeError:
        text = ""
    if not is_private:
        raise UsageError(f"{file} can be read by other users", hint=make_private_hint(file))
    try:
        data = json.loads(text)
        found = [StoredClusterLogin.from_json(each) for each in data["logins"]]
        found = [replace(each, begins_with_member=each.urls[0] in data.get("announced", ())) for each in found]
        known = data.get("identities", {})
        return StoredClusterLogins(
            all=tuple(replace(each, identity=ClusterIdentity(**known.get(each.urls[0], {}))) for each in found)
        )
    except ValueError, TypeError, LookupError, AttributeError, RecursionError:
        raise UsageError(f"{file} was not written by `kingbus login`", hint="remove it and log in again") from None


def update_stored_login(before: StoredClusterLogin, after: StoredClusterLogin) -> None:
    """Replace the login `before` by `after` in the logins file. Do nothing if another process has changed that login in
    the meantime, or if the file cannot be written.
    """
    with suppress(UsageError):
        known = load_stored_logins().all
        if before in known:
            write_logins_file(StoredClusterLogins(all=tuple(after if each == before else each for each in known)))


def add_member_url_to_login(via: str, url: str) -> None:
    """During `kingbus join`, add the new node's admin URL `url` to the stored login that contains the existing member's
    URL `via`. Do nothing if there is no such login.
    """
    with suppress(UsageError):
        for login in load_stored_logins().all:
            if via.rstrip("/") in login.urls and url not in login.urls:
                update_stored_login(login, replace(login, urls=(*login.urls, url)))


def write_logins_file(logins: StoredClusterLogins) -> Path:
    """Write the logins file atomically with mode 0600, and return its path. Raises UsageError."""
    file = logins_file_path()
    if file is None:
        raise UsageError("the login cannot be stored, because this user has no home directory", hint=_OTHER_FILE_HINT)
    entries = [asdict(each) for each in logins.all]
    # Store the newer fields under separate top-level JSON keys, because older kingbus versions reject a login
    # object that has an unknown field.
    ids = {each["urls"][0]: each.pop("identity") for each in entries}
    announced = [each["urls"][0] for each in entries if each.pop("begins_with_member")]
    text = json.dumps({"logins": entries} | ({"identities": ids, "announced": announced} if ids else {}), indent=2)
    try:
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file_atomically(file, f"{text}\n".encode(), mode=0o600, temporary_suffix=str(os.getpid()))
    except OSError as error:
        raise UsageError(f"{file}: {error.strerror}", hint=_OTHER_FILE_HINT) from None
    return file
