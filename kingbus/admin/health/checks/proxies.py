"""Finds the proxies that need a new file or a reload. This module does no I/O.

Anybody can pose as a proxy. So the findings are few and only warn, their subject is fixed, and their advice has no text
that a proxy has sent.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from kingbus.admin.health.checks.finding import LISTED_NAMES_MAX, Finding, build_finding
from kingbus.admin.health.report import ClusterHealthReport
from kingbus.admin.health.subjects import Subject, SubjectKind
from kingbus.base.api_types import ProxyData
from kingbus.base.problems import ProblemCode
from kingbus.base.texts import format_proxy_advice

FINDINGS_MAX: Final = 5


def check_proxy_files(report: ClusterHealthReport) -> Iterator[Finding]:
    """Yield a finding for each group of proxies that lack the same, the worst first."""
    status = report["cluster_status"]
    groups: dict[object, list[ProxyData]] = {}
    for each in status.get("proxies", ()) if status else ():
        missing = each["missing_primary"], tuple(each["missing_candidates"]), *map(tuple, _list_gaps(each))
        if any(missing):
            groups.setdefault((each["channel"], missing), []).append(each)
    ordered = sorted(groups.values(), key=lambda e: (not e[0]["missing_primary"], not e[0]["missing_candidates"]))
    yield from map(_describe, ordered[:FINDINGS_MAX])


def _list_gaps(proxy: ProxyData) -> tuple[list[str], list[str]]:
    """Return the servers that have moved, and the missing nodes if these matter by now."""
    return proxy.get("moved_servers", []), [] if proxy.get("reaches_enough_nodes") else proxy["missing_nodes"]


def _describe(proxies: Sequence[ProxyData]) -> Finding:
    first = proxies[0]
    primary, candidates, (moved, nodes) = first["missing_primary"], first["missing_candidates"], _list_gaps(first)
    faults, steps = [], []
    if primary:
        faults.append(f"lacks the primary {primary}, so its applications reach no database")
    if candidates:
        faults.append(f"lacks {', '.join(candidates)}, which a failover may make the primary")
    if faults:
        steps.append(format_proxy_advice(", ".join(filter(None, (primary, *candidates)))))
    if moved:
        faults.append(f"may still dial the former address of {', '.join(moved)}")
        steps.append("at each such proxy, check that /etc/hosts or DNS gives the new address")
        steps.append("then give it the haproxy.cfg of this release, and reload HAProxy even if the file is the same")
    if nodes:
        faults.append(
            f"lacks or cannot reach the node{'s' if len(nodes) > 1 else ''} {', '.join(nodes)}, "
            "so it may miss the next failover"
        )
        steps.append(format_proxy_advice(f"the metrics-addr of {', '.join(nodes)}", kind="node"))
        steps.append("if it is there already, reload HAProxy, and let the proxy reach that address")
    names = ", ".join(
        f"{e['address']} ({e['name']})" if e["name"] else e["address"] for e in proxies[:LISTED_NAMES_MAX]
    )
    if len(proxies) > LISTED_NAMES_MAX:
        names += f" and {len(proxies) - LISTED_NAMES_MAX} more"
    problem = f"{'each' if len(proxies) > 1 else 'the'} proxy at {names} {'; it '.join(faults)}"
    subject = Subject(SubjectKind.PROXIES, channel=first["channel"])
    return build_finding(ProblemCode.PROXY_OUTDATED, subject, problem, action="; ".join(steps))
