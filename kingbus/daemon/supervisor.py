"""Reports the state of the process to scripts and the service manager, and feeds systemd's watchdog.

Both are told once in the life of a process that the node accepts connections. The service manager's protocol is one
datagram for each state to the socket in `NOTIFY_SOCKET`; see sd_notify(3). Without that variable, nothing is reported
to it.
"""

import math
import os
import socket
import sys
from typing import Final

import trio

from kingbus.base import log
from kingbus.base.inputs.addresses import Address
from kingbus.daemon.startup.options import NodeOptions

_log = log.get_logger("daemon")

SYSTEMD_READY_MESSAGE: Final = "READY=1"
SYSTEMD_STATUS_MESSAGE: Final = "STATUS=ready"
"""What `setup install` waits for, because systemd ignores READY=1 with `Type=simple`."""
SYSTEMD_WATCHDOG_MESSAGE: Final = "WATCHDOG=1"
SYSTEMD_STOPPING_MESSAGE: Final = "STOPPING=1"
SYSTEMD_NOTIFY_RETRY_SECONDS: Final = 0.1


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


def is_run_by_service_manager() -> bool:
    """Return whether a service manager such as systemd has started this process."""
    return bool(os.environ.get("NOTIFY_SOCKET"))


async def suspend_watchdog() -> None:
    """Switch systemd's watchdog off until `notify_service_manager`, because a start can take any time."""
    if math.isfinite(_watchdog_timeout_seconds()):
        await _send_systemd_message("WATCHDOG_USEC=0")


async def notify_service_manager(stopping: trio.Event) -> None:
    """Notify systemd that the node is ready, feed its watchdog regularly, and report the stop."""
    if not is_run_by_service_manager():
        return
    await _send_systemd_message(SYSTEMD_READY_MESSAGE)
    await _send_systemd_message(SYSTEMD_STATUS_MESSAGE)
    if math.isfinite(seconds := _watchdog_timeout_seconds()):
        await _send_systemd_message(f"WATCHDOG_USEC={round(seconds * 1e6)}")
    while True:
        with trio.move_on_after(seconds / 3):
            await stopping.wait()
            break
        await _send_systemd_message(SYSTEMD_WATCHDOG_MESSAGE)
    await _send_systemd_message(SYSTEMD_STOPPING_MESSAGE)


def _watchdog_timeout_seconds() -> float:
    """Return systemd's watchdog timeout (`WATCHDOG_USEC`) in seconds, or infinity if no watchdog is set for this
    process.
    """
    period, own = os.environ.get("WATCHDOG_USEC", ""), str(os.getpid())
    is_meant = os.environ.get("WATCHDOG_PID", own) == own
    return int(period) / 1e6 if is_meant and period.isdecimal() and int(period) else math.inf


async def _send_systemd_message(state: str) -> None:
    path = os.environ.get("NOTIFY_SOCKET", "")
    if not path:
        return
    # A leading `@` in NOTIFY_SOCKET stands for a Linux abstract socket, whose name begins with a zero byte.
    address = "\0" + path[1:] if path.startswith("@") else path
    while True:
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as opened:
                opened.setblocking(False)
                opened.sendto(state.encode(), address)
        # Wait and retry, because systemd has not read the earlier messages yet.
        except BlockingIOError:
            await trio.sleep(SYSTEMD_NOTIFY_RETRY_SECONDS)
        except OSError as error:
            _log.warning(
                "the service manager cannot be notified through NOTIFY_SOCKET of the node's state",
                state=state,
                reason=str(error),
            )
            return
        else:
            return
