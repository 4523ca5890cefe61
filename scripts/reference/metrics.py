"""The page of metrics, from the registry."""

from collections.abc import Iterator

from prometheus_client.metrics import MetricWrapperBase

from kingbus.base import metrics
from scripts.reference.markdown import code, line, table


def blocks() -> Iterator[str]:
    """The paragraphs and tables of the page."""
    yield "# Metrics"
    yield (
        "`GET /metrics` returns the standard `process_*` metrics and these. "
        "[Monitoring](../operating/monitoring.md#alerts) shows how to scrape them."
    )
    # The client library has no public way to list the labels of a metric without samples.
    labels = {
        each._name: each._labelnames  # noqa: SLF001
        for each in vars(metrics).values()
        if isinstance(each, MetricWrapperBase)
    }
    rows = [
        (
            f"`{family.name}{'_total' if family.type == 'counter' else ''}`",
            family.type,
            code(labels.get(family.name, ())),
            line(family.documentation),
        )
        for family in metrics.PROMETHEUS_REGISTRY.collect()
        if family.name.startswith("kingbus_")
    ]
    yield table(("metric", "type", "labels", "meaning"), rows)
