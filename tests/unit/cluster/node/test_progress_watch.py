from kingbus.cluster.node.peers import STUCK_SECONDS, ProgressWatch

STANDS, CATCHES_UP, WAS_IDLE = 1, 2, 3


def test_only_a_member_that_owes_something_and_keeps_its_position_is_stuck() -> None:
    watch, end = ProgressWatch(), int(2 * STUCK_SECONDS)
    for now in range(end):
        watch.sample({STANDS: 7, CATCHES_UP: now // 10}, now)
    watch.sample({STANDS: 7, CATCHES_UP: end, WAS_IDLE: 7}, end)
    assert [watch.stuck_seconds(each) for each in (STANDS, CATCHES_UP, WAS_IDLE)] == [end, 0, 0]

    watch.sample({}, end + 1)
    watch.sample({STANDS: 7}, end + 2)
    assert not watch.stuck_seconds(STANDS), "it was absent in between"
