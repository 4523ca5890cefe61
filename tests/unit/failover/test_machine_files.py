"""What a machine's units and option files say about the start and the stop of its database server."""

from pathlib import Path

import pytest

from kingbus.failover.guard.start_watch import StartWatch, find_root
from kingbus.failover.machine_files import find_start_faults
from kingbus.mysql.servers.start_faults import StartFaults
from kingbus.setup.install.checks import list_database_warnings
from kingbus.setup.install.services import GUARD_DATA
from tests.support.unit_files import UNITS, add_node_unit, enable_service, link, order_node_before, put

SERVER = "127.0.0.1:3306"
DEBIAN = """/bin/sh -c "set -f; [ ! -e /usr/bin/galera_recovery ] && VAR= || \\
 VAR=`/usr/bin/galera_recovery`; exec /usr/sbin/mariadbd $MYSQLD_OPTS $VAR\""""
WRITABLE = StartFaults(writable_file="/etc/mysql/my.cnf", group="mysqld")


@pytest.fixture
def root(tmp_path: Path) -> Path:
    add_node_unit(tmp_path)
    put(tmp_path, "etc/mysql/my.cnf", "[client-server]\n!includedir /etc/mysql/conf.d/\n")
    put(tmp_path, "etc/mysql/conf.d/zz-kingbus-after.cnf", "[mysqld]\nread_only = ON\n")
    return tmp_path


def faults(root: Path, address: str = SERVER) -> StartFaults | None:
    return find_start_faults(root, [address]).get(address)


@pytest.mark.parametrize(
    ("unit", "command"),
    [
        ("mariadb.service", DEBIAN),
        ("mysql.service", "/usr/sbin/mysqld"),
        ("mysqld.service", "/usr/libexec/mysqld --basedir=/usr $MYSQLD_OPTS"),
        ("exporter.service", "/usr/bin/mysqld_exporter --config /etc/mysqld"),
        ("backup.service", "/usr/bin/mysqldump mysql"),
    ],
)
def test_the_usual_units_and_other_programs_cause_no_warning(root: Path, unit: str, command: str) -> None:
    enable_service(root, unit, command)
    assert list(list_database_warnings(root, [SERVER])) == []


@pytest.mark.parametrize(
    "command", [DEBIAN, "/opt/mysql/bin/mysqld_safe --user=mysql", "/usr/bin/podman run --rm docker.io/mysql:8.4"]
)
def test_an_unusual_unit_is_named_until_the_node_is_ordered_before_it(root: Path, command: str) -> None:
    enable_service(root, "shop.service", command)
    assert faults(root) == StartFaults(late_units=("shop.service",))
    order_node_before(root, "shop.service")
    assert faults(root) is None


def test_an_alias_or_the_databases_own_order_is_enough(root: Path) -> None:
    enable_service(root, "percona.service", "/usr/sbin/mysqld")
    link(root, f"{UNITS}/mysql.service", "/usr/lib/systemd/system/percona.service")
    enable_service(root, "shop.service", "/usr/sbin/mysqld")
    put(root, f"{UNITS}/shop.service.d/order.conf", "[Unit]\nAfter=kingbus.service\n")
    put(root, f"{UNITS}/unused.service", "[Service]\nExecStart=/usr/sbin/mysqld\n")
    assert list(list_database_warnings(root, [SERVER])) == []


def test_a_running_instance_of_a_template_is_found_by_its_port(root: Path) -> None:
    template = "[Service]\nEnvironment='MULTI=--defaults-group-suffix=.%I'\nExecStart=/usr/sbin/mariadbd $MULTI\n"
    put(root, "usr/lib/systemd/system/mariadb@.service", template)
    link(root, "run/systemd/units/invocation:mariadb@shop.service", "1f")
    put(root, "etc/mysql/my.cnf", "[mariadb.shop]\nport=3307\nread_only=0\n")
    assert faults(root) is None
    assert faults(root, "127.0.0.1:3307") == StartFaults(
        late_units=("mariadb@shop.service",), writable_file="/etc/mysql/my.cnf", group="mysqld.shop"
    )


def test_a_machine_without_a_node_needs_no_order(root: Path) -> None:
    (root / UNITS / "kingbus.service").unlink()
    enable_service(root, "shop.service", "/usr/sbin/mysqld")
    assert faults(root) is None


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ("", WRITABLE),
        ("[mysqld]\n# read_only = ON", WRITABLE),
        ("[client]\nread_only = ON", WRITABLE),
        ("[mysqld]\nread_only = ON\n[server]\nskip-read-only", WRITABLE),
        ("[mysqld]\nread-only", None),
        ("[mariadb-10.11]\nloose-read_only = '1' # kingbus", None),
        ("[mysqld]\nsuper_read_only = ON", None),
        ("!include /etc/mysql/unreadable.cnf", None),
        ("!include /etc/mysql/my.cnf", None),
    ],
)
def test_read_only_is_missed_only_if_all_files_are_known_to_lack_it(
    root: Path, lines: str, expected: StartFaults | None
) -> None:
    enable_service(root, "mariadb.service", DEBIAN)
    (root / "etc/mysql/conf.d/zz-kingbus-after.cnf").write_text(lines)
    assert faults(root) == expected


def test_the_command_line_and_persisted_values_overrule_the_files(root: Path) -> None:
    enable_service(root, "mysql.service", "/usr/sbin/mysqld --defaults-file=/etc/own.cnf $MORE")
    put(root, "etc/own.cnf", "[mysqld]\n")
    watch = StartWatch(find_root(root / GUARD_DATA))
    watch.survey_if_due([SERVER])
    assert StartFaults.find_in(watch.add_to({}, SERVER, persists_read_only=False)).writable_file == "/etc/own.cnf"
    assert StartFaults.find_in(watch.add_to({}, SERVER, persists_read_only=True)) == StartFaults()
    assert list(list_database_warnings(root, [])) == []
    (warning,) = list_database_warnings(root, [SERVER])
    assert "read_only = ON at the end of /etc/own.cnf" in warning
    put(root, f"{UNITS}/mysql.service.d/more.conf", "[Service]\nEnvironmentFile=-/etc/default/mysql\n")
    put(root, "etc/default/mysql", 'MORE="--read-only"\n')
    assert faults(root) is None
