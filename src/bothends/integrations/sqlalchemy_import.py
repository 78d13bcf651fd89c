"""Registers listeners as soon as the application uses SQLAlchemy, even if it first imports SQLAlchemy inside a handler.

Importing SQLAlchemy wherever it is installed would cost time and memory in every process that does not use it.
"""

import sys
import threading
from collections.abc import Callable
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any


class SqlalchemyListeners:
    """Calls ``register`` once. Until SQLAlchemy is imported, this object is a ``sys.meta_path`` finder."""

    def __init__(self, register: Callable[[], None]) -> None:
        self._register = register
        self._is_registered = False
        self._lock = threading.Lock()
        self._is_finding = False

    def register(self) -> None:
        if not self._is_registered:
            with self._lock:
                if not self._is_registered:
                    self._register()
                    self._is_registered = True

    def register_when_used(self) -> None:
        if "sqlalchemy" in sys.modules:
            self.register()
            return
        with self._lock:
            if self not in sys.meta_path:
                sys.meta_path = [self, *sys.meta_path]  # an import may be reading the old list

    def find_spec(self, name: str, *arguments: Any) -> ModuleSpec | None:
        """Lets the other finders find SQLAlchemy, and extends its loader."""
        if name != "sqlalchemy" or self._is_finding:  # another finder may ask this one in turn
            return None
        finders = sys.meta_path[sys.meta_path.index(self) + 1 :]
        specs = (finder.find_spec(name, *arguments) for finder in finders if hasattr(finder, "find_spec"))
        self._is_finding = True  # Python holds its import lock while it asks a finder
        try:
            spec: ModuleSpec | None = next(filter(None, specs), None)
        finally:
            self._is_finding = False
        if spec is not None and spec.loader is not None:
            execute = spec.loader.exec_module

            def execute_and_watch(module: ModuleType) -> None:
                execute(module)
                if module.__name__ == name:  # a loader may serve several modules
                    self._register_before_first(module.engine.Engine)

            spec.loader.exec_module = execute_and_watch  # type: ignore[method-assign]
        return spec

    def _register_before_first(self, engine_class: Any) -> None:
        """The listeners need ``sqlalchemy.orm``. Importing that now, under the import lock of ``sqlalchemy``, could deadlock
        with another handler's import. Nothing can be written without an engine, so they are registered then."""

        def register_and_create(cls: type, /, *arguments: Any, **options: Any) -> object:
            self.register()
            return object.__new__(cls)

        # ``__init__`` cannot be wrapped, because ``create_engine`` reads the names of its options from that method's code.
        engine_class.__new__ = staticmethod(register_and_create)
