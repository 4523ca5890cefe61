"""The table of `scripts/bench peers`, its proxies, its description of the disk, and its refusals."""

import argparse
import re
from pathlib import Path

import pytest

from scripts.benchmark import disks, haproxies, proxy_costs
from scripts.benchmark.named import peers
from scripts.benchmark.peer_table import KINGBUS, PeerTable
from scripts.benchmark.proxy_costs import Cost
from tests.support.installations import REPOSITORY


def cells(table: PeerTable) -> list[list[str]]:
    return [re.split(r" {2,}", line.strip()) for line in table.text().splitlines()]


def test_benchmark_ratio_is_computed_per_round_not_from_the_medians():
    table = PeerTable(["group", KINGBUS], ratio_to=["group"])
    for group, kingbus in ((100.0, 200.0), (200.0, 100.0), (400.0, 300.0)):
        table.add("group", "rate", group)
        table.add(KINGBUS, "rate", kingbus)

    assert cells(table) == [
        ["group", "kingbus", "kingbus / group"],
        ["rate", "200 (100 to 400)", "200 (100 to 300)", "0.75 (0.50 to 2.00)"],
    ]


def test_benchmark_table_omits_the_ratio_if_the_competitors_value_is_missing_or_zero():
    table = PeerTable(["group", KINGBUS], ratio_to=["group"])
    table.add(KINGBUS, "guard", 0.25)
    table.add("group", "commits", 0)
    table.add(KINGBUS, "commits", 3)

    assert cells(table)[1:] == [["guard", "0.25"], ["commits", "0", "3"]]


def test_failed_round_does_not_shift_the_ratios_of_later_rounds():
    table = PeerTable([KINGBUS, "old"], ratio_to=["old"])
    table.add(KINGBUS, "pause", 3.0, turn=0)
    table.add(KINGBUS, "pause", 1.0, turn=1)
    table.add("old", "pause", 2.0, turn=1)

    assert cells(table)[1] == ["pause", "2.00 (1.00 to 3.00)", "2.00", "0.50"]


def test_many_proxies_are_compared_with_one_proxy_of_the_other_commit():
    costs = {
        (KINGBUS, 0): Cost(10, 200),
        (KINGBUS, 1): Cost(11, 190),
        (KINGBUS, 20): Cost(15, 150),
        ("old", 0): Cost(20, 180),
        ("old", 1): Cost(40, 90),
    }

    assert list(proxy_costs.compare(costs)) == [
        (KINGBUS, "1 proxy: % of a core added to the nodes", 1),
        (KINGBUS, "1 proxy: commit rate / that with 0", 0.95),
        (KINGBUS, "20 proxies: % of a core added to the nodes", 5),
        (KINGBUS, "20 proxies: added / what 1 adds in old", 0.25),
        (KINGBUS, "20 proxies: commit rate / that with 0", 0.75),
        ("old", "1 proxy: % of a core added to the nodes", 20),
        ("old", "1 proxy: commit rate / that with 0", 0.5),
    ]


@pytest.mark.parametrize("bind", [":3306", "127.0.0.1:3306"])
def test_only_the_ports_at_which_a_proxy_listens_are_moved(bind):
    config = "  bind {0}\n  server a db:3306 port {1}\n  bind 127.0.0.1:{1}\n  server b n1:2728\n  maxconn 2727\n"

    moved = haproxies.with_own_ports(config.format(bind, 2727), 4000)

    (inner,) = re.findall(r"port (\d+)", moved)
    assert inner != "2727"
    assert moved == config.format("127.0.0.1:4000", inner)


def test_two_copies_of_the_shipped_proxy_file_share_no_listener():
    config = (REPOSITORY / "conf/haproxy.cfg").read_text()

    one, other = (re.findall(r"(?m)^\s*bind (\S+)", haproxies.with_own_ports(config, port)) for port in (4000, 4001))

    assert set(one).isdisjoint(other)


@pytest.mark.process
def test_tmpfs_is_described_as_in_memory_in_the_benchmark_report():
    assert disks.describe(Path("/dev/shm")) == "tmpfs in memory"


@pytest.mark.process
@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (["--only", "failover", "--compare", "HEAD"], "need --only failovers"),
        (["--only", "proxies", "--scene", "kill"], "needs --only failovers"),
        (["--proxies", "1"], "must be 2 to 200"),
        (["--binlog-mb", "2000"], "must be 1 to 1000"),
        (["--rounds", "0"], "must be at least 1"),
        (["--directory", "/dev/null"], "is not a directory"),
        (["--directory", "/dev/shm"], "where syncs are free"),
    ],
)
def test_benchmark_refuses_options_that_cannot_give_valid_results(words, reason, capsys):
    with pytest.raises(SystemExit):
        peers.main(argparse.ArgumentParser(), words)

    assert reason in capsys.readouterr().err
