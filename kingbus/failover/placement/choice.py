"""Plans which replicas move to which node. No I/O."""

from collections.abc import Mapping, Sequence

from kingbus.base.inputs.addresses import Address


def plan_moves(attached: Mapping[str, str], listeners: Sequence[str]) -> dict[str, str]:
    """Return the fewest moves after which all replicas use `listeners`, and their counts differ by at most one.

    `attached` and the result map a replica's address to a listener. A node on the replica's own host is preferred.
    """
    if not listeners:
        return {}
    users = {each: [replica for replica in attached if attached[replica] == each] for each in listeners}
    local = {replica: [each for each in users if _host(each) == _host(replica)] for replica in attached}
    share, larger = divmod(len(attached), len(users))
    moving = [replica for replica in attached if attached[replica] not in users]

    def has_room(listener: str) -> bool:
        return len(users[listener]) < share + (larger > 0)

    for listener, own in users.items():
        # The last ones go: never a local replica before another, and first those whose own host has room.
        own.sort(key=lambda replica: (listener not in local[replica], any(map(has_room, local[replica]))))
        kept = share
        if larger and len(own) > share:
            kept, larger = share + 1, larger - 1
        moving += own[kept:]
        del own[kept:]

    moves: dict[str, str] = {}
    for is_local in (True, False):
        for replica in moving:
            free = list(filter(has_room, local[replica] if is_local else users))
            if free and replica not in moves:
                moves[replica] = chosen = min(free, key=lambda each: len(users[each]))
                users[chosen].append(replica)
                larger -= len(users[chosen]) > share
    return moves


def _host(address: str) -> str:
    return Address.parse(address).host.lower()
