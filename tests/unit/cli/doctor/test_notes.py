"""`kingbus doctor` notes the candidates whose rows were never compared."""

from kingbus.admin.health.checks.addresses import list_uncompared_candidates
from tests.support.health.reports import Facts
from tests.support.health.sites import guarded, instance


def test_only_a_sound_candidate_that_was_never_compared_gets_a_note(healthy: Facts) -> None:
    rows = [
        instance(1, role="source"),
        instance(2),
        instance(3, verified_at="2027-01-01T00:00:00Z"),
        instance(4, may_promote=False),
        instance(5, lacks="it has crashed"),
        instance(6, role="seeding"),
    ]
    report = guarded(healthy, instances=rows)
    report["named_sources"]["two"] = report["source"] | {"instances": [instance(7)]}
    notes = dict(list_uncompared_candidates(report))
    assert list(notes) == ["rows of db2:3306", "rows of db7:3306"]
    assert notes["rows of db2:3306"].endswith("kingbus instance verify db2:3306 --as USER")
    assert "--channel two" in notes["rows of db7:3306"]
