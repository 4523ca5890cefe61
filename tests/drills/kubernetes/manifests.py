"""A cluster that an earlier conf/kubernetes.yaml has made is upgraded in place by today's."""

import json
import re
import secrets
from pathlib import Path

from tests.drills.clients import accounts
from tests.drills.kubernetes.relays import Relay
from tests.drills.primary.lives import DEBEZIUM
from tests.support import servers


def install_earlier(relay: Relay) -> None:
    """Take the steps of that commit's manual, with its manifest and its image."""
    tree, image = relay.ground.earlier
    relay.cluster.load(image)
    relay.passwords = {"source-password": servers.REPLICATION_PASSWORD, "replica-password": "first-of-replica"}
    relay.write_secret("kingbus")
    relay.cluster.provide_volumes()
    _apply(relay, tree, image)
    relay.wait_for_rollout()
    account = accounts.SOURCE_LOGIN
    create = ("kingbus", "user", "create", "cdc", "--role=replication", f"--queries-as={account['user']}", "--json")
    made = relay.kubectl("exec", "kingbus-0", "--", "env", f"KINGBUS_QUERIES_PASSWORD={account['password']}", *create)
    relay.passwords["cdc-password"] = json.loads(made)["password"]
    relay.pipeline.attach_readers(relay.login("cdc", "replicas"))


def upgrade(relay: Relay) -> None:
    """Complete the Secret, and apply today's file. One connector is away meanwhile, and returns with its offset."""
    key = relay.kubectl("exec", "kingbus-0", "--", "cat", "/var/lib/kingbus/cluster.key")
    relay.passwords |= {"cluster-key": key, "admin-token": secrets.token_hex(16)}
    relay.write_secret("kingbus")
    with relay.pipeline.readers_stopped(DEBEZIUM):
        _apply(relay, relay.ground.tree, relay.ground.image)
        relay.wait_for_rollout()
    images = {each["image"] for pod in relay.pods().values() for each in pod["spec"]["containers"]}
    assert images == {relay.ground.image}, images


def _apply(relay: Relay, tree: Path, image: str) -> None:
    """Set what the manual says to set in the file, and apply it."""
    text = (tree / "conf/kubernetes.yaml").read_text()
    for pattern, value in (
        (r"image: kingbus:\S+", f"image: {image}"),
        (r"addr: mysql\.default\S+", f"addr: {relay.pipeline.address}"),
        (r"reserve-data-size: \S+", "reserve-data-size: 4GB"),
    ):
        text, count = re.subn(pattern, value, text)
        assert count, f"the manifest has no {pattern}"
    relay.cluster.kubectl("apply", "--filename=-", text=text)
