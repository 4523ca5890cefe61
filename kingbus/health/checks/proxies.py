"""Finds the proxies whose file lacks a server or a node. This module does no I/O.

Anybody can pose as a proxy. So the findings are few and only warn, their subject is fixed, and their advice has no text
that a proxy has sent.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from kingbus.api_types import ProxyData
from kingbus.health.checks.finding import LISTED_NAMES_MAX, Finding, build_finding
from kingbus.health.report import ClusterHealthReport
from kingbus.health.subjects import Subject, SubjectKind
from kingbus.texts import format_proxy_advice

FINDINGS_MAX: Final = 5


def check_proxy_files(report: ClusterHealthReport) -> Iterator[Finding]:
    """Yield a finding for each group of proxies that lack the same, the worst first."""
    status = report["cluster_status"]
    groups: dict[object, list[ProxyData]] = {}
    for each in status.get("proxies", ()) if status else ():
        missing = each["missing_primary"], tuple(each["missing_candidates"]), tuple(each["missing_nodes"])
        if any(missing):
            groups.setdefault((each["channel"], missing), []).append(each)
    ordered = sorted(groups.values(), key=lambda e: (not e[0]["missing_primary"], not e[0]["missing_candidates"]))
    yield from map(_describe, ordered[:FINDINGS_MAX])


def _describe(proxies: Sequence[ProxyData]) -> Finding:
    first = proxies[0]
    primary, candidates, nodes = first["missing_primary"], first["missing_candidates"], first["missing_nodes"]
    faults, steps = [], []
    if primary:
        faults.append(f"lacks the primary {primary}, so its applications reach no database")
    if candidates:
        faults.append(f"lacks {', '.join(candidates)}, which a failover may make the primary")
    if faults:
        steps.append(format_proxy_advice(", ".join(filter(None, (primary, *candidates)))))
    if nodes:
        faults.append(f"lacks or cannot reach the node{'s' if len(nodes) > 1 else ''} {', '.join(nodes)}")
        steps.append(format_proxy_advice(f"the metrics-addr of {', '.join(nodes)}", kind="node"))
        steps.append("if it is there already, let the proxy reach that address")
    names = ", ".join(
        f"{e['address']} ({e['name']})" if e["name"] else e["address"] for e in proxies[:LISTED_NAMES_MAX]
    )
    if len(proxies) > LISTED_NAMES_MAX:
        names += f" and {len(proxies) - LISTED_NAMES_MAX} more"
    problem = f"{'each' if len(proxies) > 1 else 'the'} proxy at {names} {'; it '.join(faults)}"
    subject = Subject(SubjectKind.PROXIES, channel=first["channel"])
    return build_finding("proxy-outdated", subject, problem, action="; ".join(steps))
