"""Lists the modules in which features define problems and health checks.

Every command registers the features, but few judge problems. So a module is only named here, and adds its rows and
checks when the first look-up imports it.
"""

from importlib import import_module

_MODULES: dict[str, None] = {}


def register_problems(module: str) -> None:
    _MODULES[module] = None


def load_feature_problems() -> None:
    for module in _MODULES:
        import_module(module)
