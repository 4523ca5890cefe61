"""What the `setup` commands share. It checks the hosts and steps that they are given, and connects `setup update` and
`setup apply` to the nodes and servers that a folder names.
"""

import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Final

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import SOURCE_PORT, Address
from kingbus.base.inputs.values import parse_choice, quote_unless_password
from kingbus.base.net import resolver
from kingbus.base.texts import quote_shell_word, quote_shell_words
from kingbus.cli.common import logins
from kingbus.cli.common.logins import fetch_cluster_identity
from kingbus.cli.common.option_values import read_token_option
from kingbus.cli.common.outcomes import UsageError, as_usage_error
from kingbus.failover.commands.shared import working

if TYPE_CHECKING:
    from kingbus.base.security.secrets import ClusterKeyring
    from kingbus.mysql.servers.server import OperatorAccount
    from kingbus.setup.folder.site import Node, Site
    from kingbus.setup.running.nodes import SiteNodes


DEFAULT_FOLDER: Final = Path("site")


def check_host(what: str, host: str) -> None:
    from kingbus.setup.folder.site import is_plain_host

    if not is_plain_host(host):
        raise UsageError(f"{what} {quote_unless_password(host)} is not a machine's host name or IPv4 address")


def parse_until(text: str | None, *steps: str) -> str:
    with as_usage_error("--until"):
        return "" if text is None else parse_choice(text, steps)


def parse_proxy_bind(text: str) -> Address:
    from kingbus.setup.folder.templates import PROXY_CHECK_PORT

    with as_usage_error("--proxy-bind:"):
        address = Address.parse_user_input(text, port=SOURCE_PORT, listens=True)
    if not address.port or not re.fullmatch(r"[\w.:-]+", address.host, re.ASCII):
        raise UsageError(f"--proxy-bind: HAProxy cannot listen at {quote_unless_password(text)}")
    if address.port == PROXY_CHECK_PORT:
        raise UsageError(f"--proxy-bind: HAProxy needs port {address.port} for its own checks; choose another")
    return address


@contextmanager
def working_in(folder: Path, user: str) -> Iterator[ExitStack]:
    """Lock the folder, and complete the commands that an error advises."""
    from kingbus.setup.folder import folder_files

    try:
        with working("") as stack, folder_files.using(folder):
            yield stack
    except KingbusError as error:
        error.hint = complete_advice(error.hint, folder, user)
        raise


def complete_advice(text: str, folder: Path, user: str) -> str:
    """Put the folder and the user into the commands of `text`, so that they can be pasted."""
    if folder != DEFAULT_FOLDER:
        command = "kingbus setup update"
        text = text.replace(f"{command} -", f"{command} {quote_shell_word(folder.absolute())} -")
    return text.replace("--as USER", f"--as {quote_shell_word(user)}")


def format_install_command(folder: Path, node: Node) -> str:
    return f"ssh {node.host} sudo kingbus setup install < {quote_shell_word(folder / node.bundle_file)}"


def format_apply_command(folder: Path, account: OperatorAccount, *more: str) -> str:
    words = [] if folder == DEFAULT_FOLDER else [str(folder.absolute())]
    words += ["--as", account.user, *account.login_policy.tls_command_line_options(), *more]
    return f"kingbus setup apply {quote_shell_words(words)}"


def connect(
    stack: ExitStack, site: Site, folder: Path, *, ca: str, keys: ClusterKeyring | None, token_file: Path | None
) -> SiteNodes:
    """Log in as the folder's administrator, or else with the stored login."""
    from kingbus.admin.api.client_tls import ClientTls
    from kingbus.base.security.authority import trusted_authorities_pem
    from kingbus.base.security.secrets import Secret
    from kingbus.setup.folder.site import CA_FILE, Node, is_plain_host
    from kingbus.setup.running.nodes import SiteNodes

    resolver.note_site("folder", map(str, (*site.servers, *(node.admin for node in site.nodes))))
    tokens = [site.admin.token, *(account.token for key, account in site.former if key == "admin")]
    others = [Node(name=name, host=name).admin_url for name in site.changes.retired_members if is_plain_host(name)]
    with suppress(UsageError):
        for login in logins.load_stored_logins().all:
            if {*others, *(node.admin_url for node in site.nodes)} & set(login.urls):
                tokens += [Secret(login.token)] if login.token else []
                others += [url for url in login.urls if url.startswith("https:")]
    if keys:
        # A node that waits to be added knows of no rotation.
        known = (keys, *keys.decrypt_only_keys) if site.changes.new_nodes else (keys,)
        ca += "".join(trusted_authorities_pem(each, 1) for each in known)
    tls, given = ClientTls(authorities=ca, origin=str(folder / CA_FILE)), read_token_option(token_file)
    return SiteNodes(stack, site, folder / CA_FILE, tls, [given] if given else tokens, list(dict.fromkeys(others)))


def with_site_tls(operator: OperatorAccount, site: Site, ca: Path) -> OperatorAccount:
    """Verify the servers as `setup prepare` did, unless the options ask for TLS themselves."""
    from kingbus.mysql.servers.login_policy import LoginPolicy

    if operator.login_policy.requires_tls:
        return operator
    policy = LoginPolicy(tls_mode=site.target_tls, ca_file=ca if site.target_tls.startswith("verify") else None)
    return replace(operator, login_policy=policy)


def with_source_tls(operator: OperatorAccount, nodes: SiteNodes) -> OperatorAccount:
    """Let the site's nodes say whether the source has used TLS."""

    def ask() -> str:
        return nodes.api.get_binlog_server_nodes().get("tls_source", "")

    return replace(operator, login_policy=replace(operator.login_policy, find_tls_source=cache(ask)))


def store_login(nodes: SiteNodes, authorities: str) -> Path:
    """Store the login with the present members, and return its file."""
    api = nodes.api
    login = logins.StoredClusterLogin(
        urls=(api.url,),
        authorities=authorities,
        is_own=True,
        token=nodes.token.reveal(),
        identity=fetch_cluster_identity(api),
    ).copy_with_member_urls(api.get_cluster())
    return logins.write_logins_file(logins.load_stored_logins().copy_with_login_added(login))
