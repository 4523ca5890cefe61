"""Tells scripts and the service manager, once in the life of a process, that the node accepts connections."""

import sys

import trio

from kingbus.base.inputs.addresses import Address
from kingbus.daemon.startup.options import NodeOptions
from kingbus.daemon.supervisor import notify_service_manager


class Readiness:
    """Outlives the phases of a node, so that the watchdog is fed while the node waits, runs or reopens."""

    def __init__(self) -> None:
        self._announced = trio.Event()

    def announce(
        self, options: NodeOptions, *, name: str, member_id: int, role: str, admin: str, listen: Address | str | None
    ) -> None:
        """Print the `ready` line, unless it was printed before."""
        if self._announced.is_set():
            return
        self._announced.set()
        peer = "none" if options.is_standalone else options.config.peer_url
        sys.stderr.write(
            f"ready name={name} id={member_id:x} role={role} peer={peer} admin={admin} listen={listen or 'none'}\n"
        )
        sys.stderr.flush()

    async def inform_service_manager(self, stopping: trio.Event) -> None:
        await self._announced.wait()
        await notify_service_manager(stopping)
