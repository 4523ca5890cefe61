"""Names the commands without which SELinux keeps this machine's database server and HAProxy from a site's ports.

This follows the policy of Fedora and CentOS Stream 9 and 10, from which RHEL and Rocky take theirs. There `mysqld_t`
may connect only to ports of MySQL's own types, and `haproxy_t` may use little more than the ports of HTTP.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Final

_STATE: Final = "sys/fs/selinux"


def list_warnings(root: Path, listener_port: int) -> Iterator[str]:
    """Yield nothing unless SELinux enforces. A bundle does not say which programs run on its machine."""
    if not _is_on(root / _STATE / "enforce"):
        return
    if not _is_on(root / _STATE / "booleans/mysql_connect_any"):
        label = f"-t mysqld_port_t -p tcp {listener_port}"
        yield (
            f"SELinux enforces here, and keeps a database server from the nodes' port {listener_port}. If one runs "
            f"here, run once as root: `semanage port -a {label} || semanage port -m {label}`"
        )
    if not _is_on(root / _STATE / "booleans/haproxy_connect_any"):
        yield (
            "SELinux enforces here, and keeps HAProxy's service from the site's ports. If that runs here, "
            "run once as root: `setsebool -P haproxy_connect_any 1`"
        )


def _is_on(file: Path) -> bool:
    """Read a switch. A boolean's file has the present value, and then the pending one."""
    try:
        return file.read_bytes().startswith(b"1")
    except OSError:
        return False
