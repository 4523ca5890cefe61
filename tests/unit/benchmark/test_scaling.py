"""The capacity model, the timing of live readers, and that the manual shows the figures."""

import struct
from dataclasses import replace
from pathlib import Path

import pytest

from kingbus.base.net.open_files import REPLICA_CONNECTIONS_MAX
from kingbus.cluster.node.status import NodeSettings
from scripts.benchmark import scaling
from scripts.benchmark.live import CHECKS, FITTED
from scripts.benchmark.live_readers import arrivals
from scripts.benchmark.scaling import Calibration, Model, Sample, Traffic, cached_seconds, far_limits
from scripts.benchmark.scaling_tables import TABLES, checks_table, filled, names_in, percent, rate, seconds_text

REFERENCE = Path(__file__).resolve().parents[3] / "docs" / "reference"


def sample(traffic: Traffic) -> Sample:
    """A row of a machine whose costs are exactly linear."""
    mb = traffic.mb_per_second
    reader = (0.1 + 0.04 * mb) * (3 if traffic.tls else 1)
    return Sample(
        traffic=traffic,
        rate=traffic.rate,
        mb_per_second=mb,
        median_ms=10,
        p99_ms=20,
        leader_percent=20 + traffic.rate / 500 + mb,
        server_percent=10 + mb + traffic.readers * reader,
        written_mb=0.4 + 1.1 * mb + (mb if mb <= scaling.ZEROED_MB_MAX else 0),
    )


@pytest.fixture(scope="module")
def model():
    return Model([sample(each) for each in FITTED])


@pytest.fixture
def figures():
    return Calibration.from_json((REFERENCE / "capacity.json").read_text(encoding="utf-8"))


@pytest.mark.parametrize("traffic", CHECKS)
def test_the_fitted_model_predicts_cpu_and_disk_use_for_other_workloads(model, traffic):
    assert traffic not in FITTED
    exact = sample(traffic)
    assert model.leader_percent(traffic) == pytest.approx(exact.leader_percent, rel=0.001)
    assert model.follower_percent(traffic) == pytest.approx(exact.server_percent, rel=0.001)
    assert model.written_mb(traffic) == pytest.approx(exact.written_mb, rel=0.001)


def test_measurement_noise_never_makes_the_model_predict_lower_cost_for_more_load():
    model = Model([replace(sample(each), leader_percent=30 - each.rate / 1000) for each in FITTED])
    assert model.leader_percent(Traffic(rate=9000)) >= model.leader_percent(Traffic(rate=500))


@pytest.mark.parametrize(
    ("traffic", "gbit", "replicas"),
    [
        pytest.param(Traffic(rate=1000, size=1000), 1, 117, id="network"),
        pytest.param(Traffic(rate=1000, size=1000), 10, 492, id="core"),
        pytest.param(Traffic(rate=1000, size=1000, tls=True), 10, 164, id="core with TLS"),
        pytest.param(Traffic(rate=30_000), 10, 0, id="leader's core"),
        pytest.param(Traffic(rate=1000, size=10_000), 0.1, 0, id="leader's network"),
    ],
)
def test_scaling_model_limits_replicas_per_node_by_the_scarcest_resource(model, traffic, gbit, replicas):
    assert model.replicas_per_node(traffic, gbit=gbit) == replicas


def test_benchmark_sample_with_low_rate_or_high_latency_counts_as_overloaded():
    good = sample(Traffic(rate=1000))
    assert good.keeps_up
    assert not replace(good, rate=900).keeps_up
    assert not replace(good, median_ms=150).keeps_up


@pytest.mark.parametrize("prefix", [b"\0", b"\0\xef\0"])
def test_transaction_arrival_time_is_the_time_of_its_last_byte(prefix):
    def packet(kind, number=0):
        payload = prefix + struct.pack("<4xB31xQ17xQ", kind, number, 500_000)
        return struct.pack("<I", len(payload)) + payload

    stream = packet(15) + packet(33, 7) + packet(16)
    reads = [(1, stream[:2]), (2, stream[2:-1]), (3, stream[-1:]), (4, packet(27) + packet(33, 8))]
    assert list(arrivals(reads, semi_sync=len(prefix) > 1)) == [(7, 0.5, 3, 138)]


def test_throughput_over_a_long_distance_is_limited_by_window_sizes_and_packet_loss():
    """160 ms there and back: 16 MiB, 3 MB, and 17 segments for half a per cent of loss."""
    found = far_limits(rtt_seconds=0.16, loss=0.005, window_bytes=3e6)
    assert [each.by for each in found] == ["in flight", "TCP window", "loss"]
    assert [round(each.mb_per_second, 2) for each in found] == [104.86, 18.75, 0.16]
    assert len(far_limits(rtt_seconds=0.16, loss=0.0, window_bytes=3e6)) == 2


def test_cache_duration_is_cache_size_divided_by_write_rate():
    assert cached_seconds(cache_gb=16, mb_per_second=10) == 1600


def test_the_limits_in_the_scaling_model_agree_with_the_products_settings():
    """A listener takes all the replicas that the model gives it."""
    assert NodeSettings().inflight_bytes_max == scaling.IN_FLIGHT_BYTES
    assert scaling.REPLICAS_MAX < REPLICA_CONNECTIONS_MAX


@pytest.mark.parametrize("text", ["", "[]", '{"results": []}'])
def test_calibration_refuses_a_report_that_is_not_from_the_live_benchmark(text):
    with pytest.raises(ValueError, match="not a report of `scripts/bench live`"):
        Calibration.from_json(text)


def test_rates_percentages_and_durations_are_rounded_for_display():
    """And units that people would use."""
    assert [rate(each) for each in (123.4, 10.4, 9.96, 1.04, 0.123)] == [*("123", "10", "10.0", "1.0", "0.12")]
    assert [percent(each) for each in (163.4, 1.0, 0.9)] == ["163 %", "1 %", "< 1 %"]
    assert [seconds_text(each) for each in (80, 119, 120, 7100, 7200)] == [
        *("80 s", "119 s", "2 min", "118 min", "2 h")
    ]


def test_scaling_model_predicts_two_independent_benchmark_measurements(figures):
    assert checks_table(figures).count("| yes |") == 2
    wrong = [replace(each, server_percent=3 * each.server_percent) for each in figures.checks]
    assert checks_table(replace(figures, checks=wrong)).count("| no |") == 2


def test_scaling_figures_in_the_manual_match_the_stored_benchmark_results(figures):
    """`scripts/bench scaling --write` rewrites the tables."""
    pages = REFERENCE / "capacity.md", REFERENCE.parent / "benchmark.md"
    text = "".join(page.read_text(encoding="utf-8") for page in pages)
    assert sorted(names_in(text)) == sorted(TABLES)
    assert filled(text, figures) == text
    assert filled(text, replace(figures, ramps=[])) != text
