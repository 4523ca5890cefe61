"""The tests that tests/support/tiers.py names exist."""

from tests.support import tiers
from tests.support.installations import REPOSITORY


def test_every_test_listed_in_the_default_suite_exists_and_is_collected(request):
    ids = [item.nodeid for item in request.session.items]
    has_all = request.config.getoption("--tier") == "core" and not request.config.option.keyword
    for test in tiers.CORE:
        file, _, name = test.partition("::")
        assert f"def {name.partition('[')[0]}" in (REPOSITORY / file).read_text(), test
        assert not has_all or any(each.startswith(test) for each in ids), test


def test_slow_tests_exist():
    assert [each for each in tiers.SLOW if not (REPOSITORY / each).exists()] == []
