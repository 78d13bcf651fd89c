"""Deprecated: use ``bothends.brokers.contract``."""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING

from bothends.compat import moved, starred

if TYPE_CHECKING:
    from bothends.brokers.contract import *  # noqa: F403
else:
    __getattr__ = functools.partial(moved, __name__)
    __all__ = starred(__name__)
