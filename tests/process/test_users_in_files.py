"""The configuration's `users`, while each member's files change at another time."""

from collections.abc import Iterable
from pathlib import Path

import httpx
import pytest

from tests.support.cluster import KingbusCluster, KingbusNode
from tests.support.waiting import wait_for


def password_file(node: KingbusNode, name: str) -> Path:
    return node.config_file.with_name(f"{name}.password")


def set_password(nodes: Iterable[KingbusNode], name: str, password: str) -> None:
    for node in nodes:
        password_file(node, name).write_text(password)


def describe(nodes: Iterable[KingbusNode], **roles: str) -> None:
    for node in nodes:
        users = [{"name": n, "role": role, "password-file": str(password_file(node, n))} for n, role in roles.items()]
        node.configure(users=users)
        node.write_config()


def wait_users(node: KingbusNode, **roles: str) -> None:
    def listed() -> dict[str, str]:
        return {each["name"]: each["role"] for each in node.get("/users")}

    wait_for(lambda: listed() == roles, what=f"the users {roles}", seconds=90, explain=listed)


def wait_login(node: KingbusNode, name: str, password: str) -> None:
    def works() -> bool:
        reply = httpx.get(f"{node.admin_url}/members", auth=(name, password), trust_env=False, timeout=30)
        return reply.status_code == 200

    wait_for(works, what=f"the login of {name}", seconds=90, every=1, explain=node.output)


def wait_warning(node: KingbusNode, text: str) -> None:
    wait_for(lambda: text in str(node.status()["warnings"]), what=text, seconds=90, explain=node.output)


def test_the_majority_of_the_files_adds_and_removes_users_but_none_of_a_command(tmp_path: Path) -> None:
    with KingbusCluster(tmp_path, settings={"apply-changes": True}) as cluster:
        older, newer = cluster.leader(), cluster.followers()
        older.ask("POST", "/users", {"name": "typed", "role": "read"})
        for name in ("cdc", "typed"):
            set_password(newer, name, "first")
        describe(newer, cdc="replication", typed="operate", late="read")
        wait_users(older, cdc="replication", typed="read")
        wait_warning(newer[0], "user typed was made by a command")
        wait_warning(newer[0], "users.late.password-file")

        set_password(newer, "late", "first")
        describe(newer, late="read")
        wait_users(older, late="read", typed="read")


def test_an_exclusion_without_a_table_is_refused_until_it_is_accepted(tmp_path: Path) -> None:
    (password := tmp_path / "password").write_text("first")
    user = {"name": "cdc", "role": "replication", "password-file": str(password), "tables": ["a.*", "!a.later"]}
    with KingbusCluster(tmp_path / "cluster", count=1, settings={"users": [user]}) as cluster:
        node = cluster.leader()
        wait_warning(node, "`accept-missing-tables: true`")
        assert not node.get("/users")
        cluster.stop()
        node.configure(users=[user | {"accept-missing-tables": True, "accept-cascades": True}])
        cluster.start()
        wait_users(node, cdc="replication")


@pytest.mark.thorough
def test_older_files_that_become_the_majority_bring_no_password_back(tmp_path: Path) -> None:
    with KingbusCluster(tmp_path, settings={"apply-changes": True}) as cluster:
        older, newer = cluster.leader(), cluster.followers()
        set_password(cluster, "cdc", "first")
        describe(cluster, cdc="read")
        wait_users(older, cdc="read")

        def count_changes() -> int:
            return sum(each.log.read_text().count('event="users changed"') for each in cluster)

        for count, password in enumerate(("second", "first", "second"), 2):
            set_password(newer, "cdc", password)
            wait_for(lambda count=count: count_changes() == count, what=f"the {password} password", seconds=90)
        for node in newer:
            assert older.command("member", "remove", node.name).returncode == 0
        wait_warning(older, "an earlier password of user cdc")
        assert count_changes() == count
        older.ask("PUT", "/users", {"name": "cdc", "password": "first"})
        wait_for(lambda: "earlier" not in str(older.status()["warnings"]), what="the refusal's end", seconds=90)


@pytest.mark.thorough
def test_only_what_changes_in_the_files_overrules_a_command(tmp_path: Path) -> None:
    with KingbusCluster(tmp_path, settings={"apply-changes": True}) as cluster:
        node = cluster.leader()
        node.ask("POST", "/users", {"name": "typed", "role": "read"})
        for name in ("cdc", "typed"):
            set_password(cluster, name, "first")
        describe(cluster, cdc="read", typed="operate")
        wait_warning(node, "kingbus user drop typed")
        assert node.command("user", "drop", "typed").returncode == 0
        wait_users(node, cdc="read", typed="operate")

        node.ask("PUT", "/users", {"name": "cdc", "password": "by command"})
        node.ask("DELETE", "/users", {"name": "typed"})
        assert node.command("key", "rotate").returncode == 0
        cluster.stop()
        cluster.start()
        describe(cluster, cdc="replication", typed="operate")
        wait_users(node, cdc="replication")
        wait_login(node, "cdc", "by command")

        set_password(cluster, "cdc", "")
        wait_warning(node, "is empty; no login is changed")
        wait_login(node, "cdc", "by command")
        set_password(cluster, "cdc", "second")
        wait_login(node, "cdc", "second")
        wait_for(lambda: not node.status()["warnings"], what="no warning", explain=node.status)


@pytest.mark.parametrize("restarts", [False, pytest.param(True, marks=pytest.mark.thorough)])
def test_a_file_that_stays_cut_off_widens_no_list_until_the_advice_is_followed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, restarts: bool
) -> None:
    with KingbusCluster(tmp_path, count=1, settings={"apply-changes": True}) as cluster:
        node = cluster.leader()
        set_password(cluster, "cdc", "first")
        head = node.config_file.read_text()
        head += f"users:\n- name: cdc\n  role: replication\n  password-file: {password_file(node, 'cdc')}\n"
        head += "  accept-missing-tables: true\n"

        def list_tables() -> list[list[str]]:
            return [each["tables"] for each in node.get("/users")]

        def list_widenings() -> list[tuple[str, str]]:
            lines = [each for each in node.get("/audit") if each["action"] == "widen the tables of user cdc"]
            return [(each["who"], each["body"]["wider_by"]) for each in lines]

        node.config_file.write_text(f"{head}  tables:\n  - shop.*\n  - '!shop.secret'\n")
        wait_users(node, cdc="replication")
        if restarts:
            cluster.stop()
        node.config_file.write_text(f"{head}  tables:\n  - shop.*\n")
        if restarts:
            monkeypatch.setattr(node, "write_config", lambda: None)
            cluster.start()
        wait_warning(node, "may be cut off")
        assert list_tables() == [["shop.*", "!shop.secret"]]
        node.config_file.write_text(f"{head}  tables:\n  - shop.*\n...\n")
        wait_for(lambda: list_widenings() == [("(files)", "shop.secret")], what="the audit line", seconds=90)

        node.config_file.write_text(head)
        wait_warning(node, "kingbus user set cdc --host % --all-tables")
        assert list_tables() == [["shop.*"]]
        assert node.command("user", "set", "cdc", "--host", "%", "--all-tables").returncode == 0
        wait_for(lambda: "vanished" not in str(node.status()["warnings"]), what="the refusal's end", seconds=90)
        assert list_widenings()[1:] == [("(command)", "*.*")]
