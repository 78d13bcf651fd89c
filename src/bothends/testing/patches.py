"""Temporarily replaces attributes and environment variables.

Several callers may replace the same attribute and finish in any order, since a ``Scenario`` may end when it is
garbage-collected. The original value is restored when the last of them has finished.
"""

from __future__ import annotations

import ctypes
import gc
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from operator import delitem, setitem
from typing import Any
from weakref import WeakValueDictionary

Put = Callable[[Any, str, Any], None]
"""Function that sets an attribute of an owner, or a variable of ``os.environ``, until the block ends."""
_IMMUTABLE = 1 << 8
"""``Py_TPFLAGS_IMMUTABLETYPE``, the flag of a C class whose attributes cannot be set."""


class _PatchedAttribute:
    """A patched attribute, with its original value and the replacements that are still active, newest last.

    The garbage collector may finalize a caller, and so call ``take_back``, between any two lines of these methods.
    """

    def __init__(self, owner: Any, name: str) -> None:
        self._owner = owner
        self._name = name
        self._held: Mapping[str, Any] = owner if owner is os.environ else vars(owner)
        self._set: Callable[[Any, str, Any], None] = setattr
        self._delete: Callable[[Any, str], None] = delattr
        if owner is os.environ:
            self._set = setitem
            self._delete = delitem
        elif isinstance(owner, type) and owner.__flags__ & _IMMUTABLE:
            self._set = self._delete = _force
        self._own: list[Any] = []
        """A list with the original value, or an empty list if the attribute was inherited or missing."""
        self._values: list[Any] = []

    def put(self, value: Any) -> None:
        if not self._values:
            self._own = [self._held[self._name]] if self._name in self._held else []
        self._values.append(value)
        self._apply_newest()

    def take_back(self, value: Any) -> None:
        self._values.remove(value)
        self._apply_newest()

    def _apply_newest(self) -> None:
        shown = None
        while shown != (shown := self._values[-1:] or self._own):
            if shown:
                self._set(self._owner, self._name, shown[0])
            elif self._name in self._held:
                self._delete(self._owner, self._name)


def _force(cls: type, name: str, *value: Any) -> None:
    """Sets or deletes a method of a class that refuses ``setattr``. Calls from C do not see the change."""
    [attributes] = gc.get_referents(vars(cls))
    # Keep the old value alive until PyType_Modified has cleared the interpreter's caches, which point to it.
    former = attributes.get(name)
    if value:
        attributes[name] = value[0]
    else:
        del attributes[name]
    ctypes.pythonapi.PyType_Modified(ctypes.py_object(cls))
    del former


_REPLACED: WeakValueDictionary[tuple[int, str], _PatchedAttribute] = WeakValueDictionary()
"""Replaced attributes by the owner's ``id()`` and the attribute's name. Global, since the attributes are global too."""


@contextmanager
def replacing() -> Iterator[Put]:
    """Yields a function that replaces attributes. They are restored at the end of the block."""
    with ExitStack() as undo:

        def put(owner: Any, name: str, value: Any) -> None:
            replaced = _REPLACED.setdefault((id(owner), name), _PatchedAttribute(owner, name))
            undo.callback(replaced.take_back, value)
            replaced.put(value)

        yield put
