"""The systemd unit, and what the process tells the service manager."""

import os
import re
import shutil
import socket
import subprocess
import threading
from pathlib import Path

import pytest
import trio

from kingbus.cluster.storage.layout import NODE_REMOVED_MARKER_FILE
from kingbus.daemon import supervisor
from kingbus.setup.install.machine import READY_STATUS
from tests.support import skips
from tests.support.cluster import KingbusNode
from tests.support.waiting import wait_for

ROOT = Path(__file__).resolve().parents[3]
UNIT = ROOT / "conf/kingbus.service"


@pytest.mark.process
def test_node_notifies_systemd_when_ready_and_when_stopping(tmp_path: Path) -> None:
    """And in between that it works. To an abstract socket, as in some containers."""
    name = f"kingbus-test-{os.getpid()}-{id(tmp_path)}"
    environment = {"NOTIFY_SOCKET": "@" + name, "WATCHDOG_USEC": "300000"}
    states: list[bytes] = []
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("\0" + name)

        def listen() -> None:
            while state := manager.recv(100):
                states.append(state)

        listener = threading.Thread(target=listen)
        listener.start()
        node = KingbusNode("n1", tmp_path / "n1", environment=environment)
        try:
            node.start()
            wait_for(lambda: len(states) > 5, what="signs of life")
            assert node.stop() == 0
            wait_for(lambda: states[-1] == b"STOPPING=1", what="the last word")
        finally:
            node.kill9()
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as end:
                end.sendto(b"", "\0" + name)
            listener.join()
    assert states[:4] == [b"WATCHDOG_USEC=0", b"READY=1", f"STATUS={READY_STATUS}".encode(), b"WATCHDOG_USEC=300000"]
    assert set(states[4:-1]) == {b"WATCHDOG=1"}


@pytest.mark.process
def test_systemd_does_not_restart_a_removed_member(tmp_path: Path) -> None:
    node = KingbusNode("n1", tmp_path, environment={"NOTIFY_SOCKET": str(tmp_path / "manager")})
    node.data_dir.mkdir()
    (node.data_dir / NODE_REMOVED_MARKER_FILE).write_text("{}")
    node.configure(initial_cluster=f"n1={node.peer_url},n2=http://127.0.0.1:{node.listen_port}")
    node.launch()
    assert node.wait_end() == 3
    assert "kingbus member replace n1" in node.output()
    assert "\nRestartPreventExitStatus=2 3\n" in UNIT.read_text()


async def test_missing_systemd_notify_socket_causes_no_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "gone"))
    stopping = trio.Event()
    stopping.set()
    with trio.fail_after(10):
        await supervisor.notify_service_manager(stopping)


@pytest.mark.process
@pytest.mark.parametrize("name", ["kingbus.service", "kingbus-guard.service"])
def test_systemd_analyze_verify_accepts_the_unit_files(tmp_path: Path, name: str) -> None:
    """It would complain about an unknown setting or value. The program itself is not here."""
    text, programs = re.subn(
        r"^(Exec\w+=)/opt/kingbus/bin/kingbus ", r"\1/bin/true ", UNIT.with_name(name).read_text(), flags=re.MULTILINE
    )
    assert programs == 1
    analyze = shutil.which("systemd-analyze")
    if analyze is None:
        skips.lacks("no systemd here")
    unit = tmp_path / name
    unit.write_text(text)
    verified = subprocess.run([analyze, "verify", "--man=no", str(unit)], capture_output=True, text=True, check=False)
    assert (verified.returncode, verified.stderr) == (0, "")
