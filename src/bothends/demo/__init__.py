"""The marketplace that ``bothends demo`` runs: an ordinary application, and the faults and the audit around it.

``app``, ``events``, ``shop`` and ``gateway_client`` are the application. They use only the public API and know nothing
about faults. The other modules are the demo: orders, processes, faults, audit and the run itself. ``trouble`` runs a smaller
application, ``troubled_shop``.
"""

from bothends.demo.app import analytics, inventory, orders, payments

__all__ = ["analytics", "inventory", "orders", "payments"]
