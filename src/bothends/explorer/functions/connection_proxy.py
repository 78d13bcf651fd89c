"""A proxy for a connection or a session that was open before the check, and so leads to the user's own database."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any


class ScratchConnectionProxy:
    """Replaces a connection or session of the user's, and forwards everything to ``twin()``: its counterpart on the scratch
    database in the current simulated process."""

    __slots__ = ("_bothends_kind", "_bothends_twin")

    def __init__(self, kind: type[Any], twin: Callable[[], Any]) -> None:
        object.__setattr__(self, "_bothends_kind", kind)
        object.__setattr__(self, "_bothends_twin", twin)

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return self._bothends_kind

    def __getattr__(self, name: str) -> Any:
        return getattr(self._bothends_twin(), name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._bothends_twin(), name, value)

    def __enter__(self) -> Any:
        return self._bothends_twin().__enter__()

    def __exit__(self, *reason: Any) -> Any:
        return self._bothends_twin().__exit__(*reason)

    def __iter__(self) -> Any:
        return iter(self._bothends_twin())
