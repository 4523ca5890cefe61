"""The search for the last of a source's numbered files."""

from kingbus.mysql.servers.questions import find_last_number


def test_newest_file_is_found_at_any_distance():
    for last in range(7, 150):
        assert find_last_number(7, last.__ge__) == last
