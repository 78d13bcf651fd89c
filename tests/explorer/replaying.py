"""For tests of one finding, of its words, its line or its remedy, which need the fault that shows it and no other."""

from unittest import mock

from bothends.explorer import explore, search
from bothends.explorer.fault_order import singles
from bothends.explorer.world.boundaries import Fault, FaultPointKind

CRASH_AFTER_CALL = FaultPointKind.CALL, Fault.CRASH_AFTER
CRASH_AFTER_COMMIT = FaultPointKind.COMMIT, Fault.CRASH_AFTER
FAILED_CALL = FaultPointKind.CALL, Fault.FAILS
FAILED_COMMIT = FaultPointKind.COMMIT, Fault.FAILS
FAILED_STATEMENT = FaultPointKind.SQL, Fault.FAILS
DUPLICATE = FaultPointKind.DELIVER, Fault.DUPLICATE
REORDER = FaultPointKind.DELIVER, Fault.REORDER
NO_FAULT = None


def replay(fault, *arguments, **options):
    """Is ``explore`` with one fault, at each boundary of its kind, and without meetings. Its silence shows nothing."""

    def chosen(boundaries, *more):
        kinds = {boundary.number: boundary.kind for boundary in boundaries}
        return [one for one in singles(boundaries, *more) if (kinds[one.number], one.fault) == fault]

    with mock.patch.object(search, "singles", chosen), mock.patch.object(search.FaultSearch, "_search_meetings"):
        return explore(*arguments, **options)
