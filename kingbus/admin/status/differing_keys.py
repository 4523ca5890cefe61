"""Finds the members that run with other values than the rest, for keys that must agree. This does no I/O."""

from collections import defaultdict
from collections.abc import Mapping

from kingbus.base.problems import Problem, ProblemCode


def find_differing_keys(digests: Mapping[str, Mapping[str, str]]) -> dict[str, Problem]:
    """Return a problem for each member that differs from the largest group, by the members' names.

    `digests` has each member's digests by key. A key that a member does not report is unknown there.
    """
    groups: dict[str, dict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
    for name, own in sorted(digests.items()):
        for key, digest in own.items():
            groups[key][digest].append(name)
    differing: dict[str, dict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
    for key, by_digest in sorted(groups.items()):
        largest, *others = sorted(by_digest.values(), key=len, reverse=True)
        for name in (name for group in others for name in group):
            differing[name][", ".join(largest)].append(key)
    return {name: _build_problem(keys_by_group) for name, keys_by_group in differing.items()}


def _build_problem(keys_by_group: Mapping[str, list[str]]) -> Problem:
    differences = ", and ".join(f"from that of {names} in {', '.join(keys)}" for names, keys in keys_by_group.items())
    keys = ", ".join(key for some in keys_by_group.values() for key in some)
    return Problem(
        code=ProblemCode.SETTINGS_DIFFER,
        text=f"its configuration differs {differences}",
        action=f"set {keys} alike at every member, and restart the changed members one at a time",
    )
