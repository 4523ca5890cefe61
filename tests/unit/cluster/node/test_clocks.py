"""The time of the voters."""

import pytest

from kingbus.cluster.node.clocks import find_clock_correction


@pytest.mark.parametrize(
    ("differences", "correction"),
    [
        ([], 0),
        ([-900], 0),  # nobody knows which of two is wrong
        ([900], 0),
        ([-900, -901], -900),
        ([900, 901], 900),
        ([900, 0.2], 0),
        ([900, -900], 0),
        ([2, 3], 0),
        ([-900, -901, -902], -900),
        ([900, 901, 902], 900),
        ([900, 901, 0], 0),
    ],
)
def test_a_node_takes_another_time_only_from_a_majority_of_the_clocks(differences, correction):
    assert find_clock_correction(differences) == correction
