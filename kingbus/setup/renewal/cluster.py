"""Replaces the secrets that the nodes check: the cluster key, with its authority, and the cluster's accounts."""

from collections.abc import Callable, Sequence
from http import HTTPStatus
from pathlib import Path
from typing import Literal

from kingbus.admin.api.client import AdminApiError
from kingbus.base.texts import quote_shell_word
from kingbus.setup.folder.site import Account, Node, SetupError
from kingbus.setup.running.nodes import NotYetError, SiteNodes


class ClusterSecrets:
    """Takes the nodes to the key `key_id`, whose bundles are in `path`.

    Each method can be repeated after a lost reply. One that is a turn of a `PollingLoop` returns None once it is done.
    """

    def __init__(self, nodes: SiteNodes, key_id: str, path: Path) -> None:
        self._nodes = nodes
        self.key_id = key_id
        self._path = path

    def require_installed(self, machines: Sequence[Node], advise_removal: Callable[[str], str]) -> None:
        """Refuse unless each machine's key file begins with the new key."""
        lacking = []
        for node in machines:
            try:
                if self._nodes.client(node).get_cluster_key_node()["file_key_id"] != self.key_id:
                    lacking.append(node)
            except AdminApiError as error:
                raise NotYetError(
                    f"node {node.name} would keep the old cluster key: {error}", hint=advise_removal(node.host)
                ) from error
        if lacking:
            raise SetupError(
                f"the new secrets are not installed on {', '.join(node.host for node in lacking)}",
                hint=f"run: {self._advise_install(lacking)}",
            )

    def _advise_install(self, machines: Sequence[Node]) -> str:
        return " && ".join(
            f"ssh {node.host} sudo kingbus setup install < {quote_shell_word(str(self._path / node.bundle_file))}"
            for node in machines
        )

    def rotate_key(self, machines: Sequence[Node]) -> str | None:
        status = self._nodes.api.get_cluster_key()
        if status["former_key_id"]:
            return f"the change of the cluster key waits for {', '.join(status['waits_for']) or 'the leader'}"
        clients = {node.name: self._nodes.client(node) for node in machines}
        if status["key_id"] != self.key_id:
            for client in clients.values():
                client.post_config_reload()
            try:
                self._nodes.api.post_cluster_key_rotate({"key_id": status["key_id"] or "", "force": True})
            except AdminApiError as error:
                # A node takes a moment to tell the leader about its new key.
                if error.status != HTTPStatus.CONFLICT:
                    raise
                return str(error)
        late = [
            name for name, each in clients.items() if each.get_cluster_key_node()["authority_key_id"] != self.key_id
        ]
        return f"the old cluster key is still in use at {', '.join(late)}" if late else None

    def list_certified(self, *, only_outdated: bool = False) -> list[str]:
        """List the clients that have certificates, or only those without one of the present authority."""
        rows = self._nodes.api.get_authority_certificates()
        return [row["name"] for row in rows if row["expires"] and (row["outdated"] or not only_outdated)]

    def accepts_former_certificates(self) -> bool:
        return self._nodes.api.get_cluster_key_node()["accepts_former_certificates"]

    def end_former_authority(self) -> None:
        """Stop accepting the client certificates that the old key can sign."""
        self._nodes.api.post_cluster_ca_rotate({"generation": 1, "force": True})

    def set_password(self, account: Account) -> None:
        """Replace the passwords of a user for all its hosts. A user that was dropped stays away."""
        for host in self._list_hosts(account.name):
            self._nodes.api.put_users({"name": account.name, "host": host, "password": account.password.reveal()})

    def set_admin_password(self, account: Account, admin: Account) -> None:
        """Replace a password with which this command itself may be logged in. It then goes on as `admin`."""
        try:
            self.set_password(account)
            self._nodes.api.get_users()
        except AdminApiError as error:
            if error.status != HTTPStatus.UNAUTHORIZED:
                raise
            self._nodes.use_token(admin.token)
            self.set_password(account)

    def revoke_join_tokens(self) -> None:
        for token in self._nodes.api.get_tokens():
            if not token["used_by"]:
                self._nodes.api.delete_tokens({"id": token["id"]})

    def create_replica_user(self, account: Account) -> None:
        self.drop_user(account.name)
        self._nodes.api.post_users({"name": account.name, "role": "replication", "password": account.password.reveal()})

    def suspend_replica_user(self, account: Account) -> None:
        """End a user's dumps, which outlast a new password, by taking its role away.

        Dropping the user would also lose a REQUIRE clause, which the API does not show.
        """
        self._set_role(account, "read")

    def await_suspension(self, name: str, machines: Sequence[Node]) -> str | None:
        """Wait for every node, because one that learns of both changes at once would end no dump."""
        for node in machines:
            try:
                users = self._nodes.client(node).get_users()
            except AdminApiError:
                continue  # A node that has just gone down has no dumps.
            if any((each["name"], each["role"], each["channel"]) == (name, "replication", "") for each in users):
                return f"the node {node.name} still lets {name} read"
        return None

    def resume_replica_user(self, account: Account) -> None:
        self._set_role(account, "replication")

    def _set_role(self, account: Account, role: Literal["read", "replication"]) -> None:
        for host in self._list_hosts(account.name):
            password = account.password.reveal()
            self._nodes.api.put_users({"name": account.name, "host": host, "role": role, "password": password})

    def drop_user(self, name: str) -> None:
        for host in self._list_hosts(name, only_default_channel=True):
            self._nodes.api.delete_users({"name": name, "host": host})

    def _list_hosts(self, name: str, *, only_default_channel: bool = False) -> list[str]:
        users = [user for user in self._nodes.api.get_users() if user["name"] == name]
        return sorted({user["host"] for user in users if not (only_default_channel and user["channel"])})
