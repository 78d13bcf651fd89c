"""Finds what bothends has put into the modules, classes and objects of other packages."""

import sys
from collections.abc import Iterator, Mapping
from functools import partial
from importlib.util import find_spec
from os.path import dirname, sep
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType

_SOURCE = dirname(find_spec("bothends").origin) + sep
_OWN = ("bothends", "tests", "__main__")
_INNER = {staticmethod: "__func__", classmethod: "__func__", MethodType: "__func__", property: "fget", partial: "func"}
_CODE = (FunctionType, BuiltinFunctionType, type, *_INNER)
"""A value's own ``type`` is compared with these, because ``isinstance`` would resolve lazy proxies."""

type Attributes = dict[str, object]


def read_attributes() -> Attributes:
    """Returns the attributes of other packages' modules and classes, and the import hooks, by dotted name."""
    found: Attributes = {f"sys.meta_path[{type(finder).__name__}]": finder for finder in sys.meta_path}
    for owner_name, owner in dict(_modules_and_classes()).items():
        for name, value in vars(owner).copy().items():
            found[f"{owner_name}.{name}"] = value
            if type(value) is dict and type(owner) is not ModuleType:  # a class's registry, such as Celery's remote commands
                found |= {f"{owner_name}.{name}[{key}]": entry for key, entry in value.copy().items() if type(key) is str}
    return found


def read_objects(objects: Mapping[str, object]) -> Attributes:
    """Returns the class and the attributes of each object. Those that are named after bothends replace nothing."""
    return {
        f"{owner_name}.{name}": value
        for owner_name, owner in objects.items()
        for name, value in (vars(owner) | {"__class__": type(owner)}).items()
        if "bothends" not in name
    }


def _modules_and_classes() -> Iterator[tuple[str, object]]:
    for name, module in sys.modules.copy().items():
        package = name.partition(".")[0]
        if issubclass(type(module), ModuleType) and vars(module).get("__name__") == name and package not in _OWN:
            yield name, module
            for value in vars(module).copy().values():
                if issubclass(type(value), type) and str(value.__module__).partition(".")[0] == package:
                    yield f"{value.__module__}.{value.__qualname__}", value


def is_of_bothends(value: object) -> bool:
    """Looks at a function's code, because ``functools.wraps`` gives a wrapper the module of the original."""
    if type(value) in _INNER:
        return is_of_bothends(getattr(value, _INNER[type(value)]))
    if type(value) is FunctionType:
        return value.__code__.co_filename.startswith(_SOURCE)
    cls = value if issubclass(type(value), type) else type(value)
    return str(cls.__module__).startswith("bothends.")


def find_patches(before: Attributes, after: Attributes) -> set[str]:
    """Returns the attributes that have got code of bothends, and the functions and classes that anything has replaced."""
    changed = {name: value for name, value in after.items() if name not in before or before[name] is not value}
    return {name for name, value in changed.items() if is_of_bothends(value) or issubclass(type(before.get(name)), _CODE)}


def find_patched_packages(before: Attributes) -> set[str]:
    """Returns the packages that have been patched since ``before``. A copy of a patched function of the standard library,
    as after ``from time import sleep``, does not count for the package that holds it."""
    after = read_attributes()
    patches = [(name.split(".")[0], id(after[name])) for name in find_patches(before, after)]
    standard = {value for package, value in patches if package in sys.stdlib_module_names}
    return {package for package, value in patches if package in sys.stdlib_module_names or value not in standard}
