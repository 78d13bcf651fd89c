"""Replaces attributes and environment variables for a while.

Several users may replace the same attribute and end in any order, since a ``Scenario`` may end when it is
garbage-collected. The attribute gets its original value back when the last of them has ended.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from operator import delitem, setitem
from typing import Any
from weakref import WeakValueDictionary

__all__ = ["Put", "replacing"]

Put = Callable[[Any, str, Any], None]
"""Function that sets an attribute of an owner, or a variable of ``os.environ``, until the block ends."""


class _Replaced:
    """One replaced attribute, with the replacements that are still in use, the newest last.

    The garbage collector may end a user, and so call ``take_back``, between any two of these lines.
    """

    def __init__(self, owner: Any, name: str) -> None:
        self._owner, self._name = owner, name
        self._is_variable = owner is os.environ
        self._held: Mapping[str, Any] = owner if self._is_variable else vars(owner)
        self._own: list[Any] = []
        """The original value, if the owner itself has the attribute."""
        self._values: list[Any] = []

    def put(self, value: Any) -> None:
        if not self._values:
            self._own = [self._held[self._name]] if self._name in self._held else []
        self._values.append(value)
        self._show()

    def take_back(self, value: Any) -> None:
        self._values.remove(value)
        self._show()

    def _show(self) -> None:
        shown = None
        while shown != (shown := self._values[-1:] or self._own):
            if shown:
                (setitem if self._is_variable else setattr)(self._owner, self._name, shown[0])
            elif self._name in self._held:
                (delitem if self._is_variable else delattr)(self._owner, self._name)


_REPLACED: WeakValueDictionary[tuple[int, str], _Replaced] = WeakValueDictionary()
"""Replaced attributes by the owner's ``id()`` and the attribute's name. Global, since the attributes are global too."""


@contextmanager
def replacing() -> Iterator[Put]:
    """Yields a function that replaces attributes. They are restored at the end of the block."""
    with ExitStack() as undo:

        def put(owner: Any, name: str, value: Any) -> None:
            replaced = _REPLACED.setdefault((id(owner), name), _Replaced(owner, name))
            undo.callback(replaced.take_back, value)
            replaced.put(value)

        yield put
