"""Has moved to ``meta``."""

from bothends.stores.meta import BEGINS, beginning

__all__ = ["BEGINS", "beginning"]
