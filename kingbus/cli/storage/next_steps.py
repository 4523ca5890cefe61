"""Words what is left to do after `storage recover` and `storage restore`.

A site from `setup prepare` gets its members, listeners and guards from bundles, so it has other steps.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final

from kingbus.base.texts import quote_shell_word
from kingbus.cli.common.work_left import START_LISTENER_COMMAND

if TYPE_CHECKING:
    from kingbus.daemon.config import Config

_ABANDON_STEP: Final = (
    "never start an old member again: a majority of the old members would bring back the old cluster beside the new one"
)
_JOIN_OTHER_MEMBERS_STEP: Final = (
    "add the other members, with empty directories and never with their old ones: `kingbus token create` here, then "
    "`kingbus join --config FILE --via ADMIN_URL --token TOKEN` on each. If you will then restart the node as a "
    "service, add --learner, and run `kingbus member promote NAME` after that restart: the relay stops while one of "
    "two voters is down"
)
_START_OTHER_LISTENERS_STEP: Final = (
    f"start a listener on each new member, unless its configuration does: {START_LISTENER_COMMAND}"
)
_REPLACE_MACHINES_STEP: Final = (
    "the relay has only this node now, so replace the others soon. Beside the site's folder, run "
    "`kingbus setup update --replace HOST --replace HOST --as USER`, and then the commands that it prints"
)
_RUN_DOCTOR_STEP: Final = "check the result: `kingbus doctor`"
_PAGE: Final = "docs/operating/disasters.md"


def after_recovery(name: str) -> Iterator[str]:
    yield _ABANDON_STEP
    yield f"start {name} with its existing configuration; the source, the users and the node's listeners are kept"
    yield "where a login names a lost member, also a guard's, repeat `kingbus login`"
    yield _JOIN_OTHER_MEMBERS_STEP
    yield _START_OTHER_LISTENERS_STEP
    yield _RUN_DOCTOR_STEP


def after_paused_recovery() -> Iterator[str]:
    yield _ABANDON_STEP
    yield "a paused node goes on by itself, with its source, its users and its listeners"
    yield (
        "give the other members empty directories. With `apply-changes`, as in the Helm chart, they then join by "
        "themselves. Otherwise add each with `kingbus member add NAME --peer-url URL`"
    )
    yield _RUN_DOCTOR_STEP


def after_described_restore(name: str) -> Iterator[str]:
    """List what is left where `apply-changes` brings back the source, the users and the members."""
    yield f"start {name}, unless its node is waiting for this directory. Other nodes on empty directories then join it"
    yield "create the users again that the configuration does not list, and add the recorded replicas again"
    yield "if the source waited for the lost cluster, its commits hang until `kingbus source semi-sync on --as USER`"
    yield "run START REPLICA at each MySQL replica that was refused meanwhile and has stopped"
    yield _RUN_DOCTOR_STEP


def after_site_recovery(name: str) -> Iterator[str]:
    yield _ABANDON_STEP
    yield f"start the node, on {name}: `sudo systemctl start kingbus`"
    yield f'log in at {name}, and promote a server if the primary is lost, as "A lost majority" in {_PAGE} shows'
    yield f"start the guard, on {name}: `sudo systemctl start kingbus-guard`"
    yield _REPLACE_MACHINES_STEP
    yield _RUN_DOCTOR_STEP


def after_restore(config: Config, file: Path, last_source: str) -> Iterator[str]:
    """List what the archive does not store. The source and semi-sync come early, because commits may wait for them."""
    own = f"--config {quote_shell_word(file)}"
    yield f"start {config.name}: `kingbus run {own}`, or its service"
    yield f"log in again, also on other machines: `kingbus login {own}`"
    if config.source is None:
        address = quote_shell_word(last_source or "HOST:PORT")
        yield (
            f"the configuration has no source: `kingbus source set --addr {address} --user USER`, "
            "or the server that has replaced it, then `kingbus source start`"
        )
    if config.source is None or not config.source.semi_sync:
        yield (
            "semi-sync is off in the restored cluster. If the source waited for the lost cluster, its commits hang or "
            "are unprotected until `kingbus source semi-sync on --as USER`. Skip this in a trial restore"
        )
    if config.server is None or config.server.addr is None:
        yield (
            "the configuration has no listener, so no replica can attach: "
            "`kingbus server start --addr HOST:PORT --user USER`, with the old address and password"
        )
    yield (
        "create the users of replicas, connectors, guards and people again, with their --tables "
        "and --queries-as: `kingbus user create NAME --role ROLE --password-file FILE`"
    )
    yield _JOIN_OTHER_MEMBERS_STEP
    yield _START_OTHER_LISTENERS_STEP
    yield (
        "replicas that kingbus seeded, added or rejoined cannot log in to the restored cluster, and guards do not know "
        "them. For each replica: `kingbus instance add HOST:PORT --as USER`, with its former options. Skip this in a "
        "trial restore"
    )
    yield "add named channels that the configuration lacks: `kingbus channel add NAME`"
    yield (
        "give guards, and all clients that verify the cluster's certificates, the new login and "
        "authority (`kingbus ca show`); issue client certificates again"
    )
    yield _RUN_DOCTOR_STEP


def after_site_restore(name: str, last_source: str) -> Iterator[str]:
    last = f" (the archive ends with {last_source})" if last_source else ""
    yield f"start the node, on {name}: `sudo systemctl start kingbus`"
    yield (
        f"commits wait until you have logged in, set the source{last} and switched semi-sync on. "
        f'"Everything lost but the archive" in {_PAGE} has the commands'
    )
    yield "create the guards' account and your own users again, and add the replicas, as that section shows"
    yield _REPLACE_MACHINES_STEP
    yield _RUN_DOCTOR_STEP
