"""Describes a database or broker setting that can break a delivery guarantee. Each store and broker reports its own risks, and
``bothends doctor`` shows them."""

from typing import Literal, NamedTuple


class ConfigurationRisk(NamedTuple):
    level: Literal["error", "warning", "unknown"]
    """``error``: bothends cannot work, or a crash of one server can lose events. ``warning``: events are lost only after
    something worse, such as a lost disk or a long outage. ``unknown``: the server does not report the setting."""
    rule: str
    """A name that never changes, for ``--ignore``."""
    what: str
    fix: str
