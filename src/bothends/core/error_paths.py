"""Converts between an error's class and the dotted path under which the error is stored.

Fingerprints contain that path, so it must stay the same when the class moves to another module.
"""

_STORED_MODULES = {
    "bothends.base.config.passwords": "bothends.config.passwords",
    "bothends.base.system.interrupts": "bothends.system.interrupts",
    "bothends.engine.handling.running.once": "bothends.handling.running.once",
    "bothends.engine.handling.transactions.commands": "bothends.handling.transactions.commands",
    "bothends.engine.handling.transactions.verdict": "bothends.handling.transactions.verdict",
}
"""Maps each moved module that defines an error with which a handler can fail to the name under which its errors are stored."""
_CURRENT_MODULES = {stored: current for current, stored in _STORED_MODULES.items()}


def stored_path(error_class: type[BaseException]) -> str:
    """Returns the dotted path under which errors of this class are stored."""
    return f"{_STORED_MODULES.get(error_class.__module__, error_class.__module__)}.{error_class.__qualname__}"


def importable_path(stored: str) -> str:
    """Returns the dotted path from which the class of a stored error can be imported."""
    module, dot, name = stored.rpartition(".")
    return f"{_CURRENT_MODULES.get(module, module)}{dot}{name}"
