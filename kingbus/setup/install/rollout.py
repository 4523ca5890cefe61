"""Puts an installation into effect under systemd, and restarts only the services that run something outdated."""

import random
import socket
import time
from collections.abc import Callable
from typing import Final

from kingbus.admin.api.client import AdminApiError
from kingbus.setup.folder.site import SetupError
from kingbus.setup.install import machine
from kingbus.setup.install.installation import Installation
from kingbus.setup.install.own_node import CLAIM_SECONDS, POLL_SECONDS, OwnNode
from kingbus.setup.install.services import GUARD, NODE

_PATIENCE_SECONDS: Final = 15
_RETURN_SECONDS_MAX: Final = 60
_TURN_SECONDS_MAX: Final = 5 * CLAIM_SECONDS


class Rollout:
    """Call `prepare` before the files are written, and `finish` afterwards. Both raise SetupError."""

    def __init__(self, installation: Installation, node: OwnNode, report: Callable[[str], None]) -> None:
        self._installation, self._node, self._report = installation, node, report

    def prepare(self, *, is_removed: bool) -> None:
        """Wait until the cluster can spare what must restart. A refusal has changed nothing."""
        if is_removed or self._node.identity is None:
            # A node that waits to be added has read its key and the list of members for good.
            if is_removed or self._installation.changes_node_files():
                machine.stop_service(NODE)
        elif self._is_outdated(NODE):
            self._wait_until_spared()
            self._node.hand_over()
        else:
            self._wait_for_promotion("nothing was changed")

    def finish(self) -> str:
        """Start or restart the services. Return why the node is not ready if it only waits for the others' start."""
        is_restarted = self._start(NODE)
        trouble, is_excused, is_member = "", False, self._node.identity is not None
        if is_member:
            trouble = self._node.wait_until_caught_up(_PATIENCE_SECONDS, self._report)
            is_excused = bool(trouble) and not is_restarted and self._node.waits_for_majority()
            if trouble and not is_excused:
                trouble = self._node.wait_until_caught_up(_RETURN_SECONDS_MAX, self._report)
            self._node.release_turn()
        if GUARD in self._installation.services():
            self._wait_for_promotion("the files are installed")
            self._start(GUARD)
            if is_member and not trouble:
                self._wait_for_guard()
        if trouble and not is_excused:
            raise SetupError(
                f"the node runs, but is not ready: {trouble}",
                hint="`journalctl -u kingbus` and `kingbus status` say why; then repeat this command",
            )
        return trouble

    def _is_outdated(self, service: str) -> bool:
        if service not in self._installation.services() or not (process := machine.find_process(service)):
            return False
        return self._installation.is_outdated(service, machine.read_environment(process))

    def _start(self, service: str) -> bool:
        if is_outdated := self._is_outdated(service):
            self._report(f"restarting {service}")
        machine.start_services([service], restart=is_outdated)
        return is_outdated

    def _wait_until_spared(self) -> None:
        began = queued = time.monotonic()
        while self._is_outdated(NODE):
            try:
                # Without a majority no claim can be stored, and the obstacle says more than that error.
                obstacle = self._node.find_obstacle()
                if self._node.is_turn_taken() or not (obstacle or self._node.claim_turn()):
                    obstacle = "another machine is restarting its node"
                    if queued == began:
                        self._report(f"waiting: {obstacle}")
                    queued = time.monotonic()
                elif not (obstacle := obstacle or self._node.find_obstacle()):
                    return
                refusal = f"the cluster cannot spare it: {obstacle}"
            except AdminApiError as error:
                refusal = f"it is unknown whether the cluster can spare it: {error}"
            self._node.release_turn()
            if time.monotonic() > min(queued + _PATIENCE_SECONDS, began + _TURN_SECONDS_MAX):
                raise SetupError(
                    f"this node needs a restart, but {refusal}",
                    hint="nothing was changed. Repeat this command when `kingbus cluster upgrade-check` agrees. If "
                    "commits and replicas may wait meanwhile, as they must with fewer than three voters, run "
                    "`sudo systemctl stop kingbus` on this machine first",
                )
            time.sleep(random.SystemRandom().uniform(POLL_SECONDS, 4 * POLL_SECONDS))

    def _wait_for_promotion(self, outcome: str) -> None:
        deadline = time.monotonic() + _PATIENCE_SECONDS
        while self._is_outdated(GUARD) and (promotion := self._node.find_promotion()):
            if time.monotonic() > deadline:
                raise SetupError(
                    f"the guard needs a restart, but {promotion}",
                    hint=f"{outcome}. Repeat this command when `kingbus status` shows the promotion's end",
                )
            time.sleep(POLL_SECONDS)

    def _wait_for_guard(self) -> None:
        deadline = time.monotonic() + _RETURN_SECONDS_MAX
        while self._node.misses_guard(f"{socket.gethostname()}/{machine.find_process(GUARD)}"):
            if time.monotonic() > deadline:
                raise SetupError(
                    "the guard runs, but the cluster has not heard from it",
                    hint=f"`journalctl -u {GUARD}` says why",
                )
            time.sleep(POLL_SECONDS)
