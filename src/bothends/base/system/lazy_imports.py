"""Carries out the ``lazy import`` statements of a module.

Until its first use, a lazily imported name is only a placeholder in the module's ``__dict__``. Code that searches or patches
the globals of a user's module must therefore resolve these names first.
"""

from types import LazyImportType, ModuleType


def resolve_lazy_imports(module: ModuleType) -> dict[str, BaseException]:
    """Imports everything that ``module`` imports lazily, and returns the errors by the names that stay unresolved. A module
    that is not installed is no error, since a program may import an optional package lazily."""
    errors: dict[str, BaseException] = {}
    for name, value in list(vars(module).items()):
        if type(value) is LazyImportType:
            try:
                vars(module)[name] = value.resolve()
            except (Exception, SystemExit) as error:
                if not _is_not_installed(value, error):
                    errors[name] = error
    return errors


def _is_not_installed(placeholder: LazyImportType, error: BaseException) -> bool:
    """Returns whether ``error`` says that the imported module itself is missing, and not one that it imports in turn."""
    target = repr(placeholder).split("'")[1]  # nothing else of a placeholder tells what it imports
    return isinstance(error, ModuleNotFoundError) and f"{target}.".startswith(f"{error.name}.")
