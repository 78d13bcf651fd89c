"""What can happen to a service. A step is a function of the world that follows a whole procedure of the manual.

To add one, write it with ``@step`` in the module of its kind. If it gives something up, it names a rule of ``excuses.py``.
"""

from tests.histories.steps import age, operators, payments, postgresql, releases, sagas, scheduled, servers, traffic
from tests.histories.steps.step import STEPS, NotPossible

__all__ = [
    "STEPS",
    "NotPossible",
    "age",
    "operators",
    "payments",
    "postgresql",
    "releases",
    "sagas",
    "scheduled",
    "servers",
    "traffic",
]
