"""The bodies and replies of the admin API, as a client sees them.

The type checker reads them from `api_types.pyi`, which `scripts/gen client` generates. At run time each is just `dict`,
so that no command spends its start on building a hundred classes.
"""


def __getattr__(name: str) -> type:
    if not name[0].isupper():
        raise AttributeError(name)
    return dict
