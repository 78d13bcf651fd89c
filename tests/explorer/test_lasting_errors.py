"""If the code retries a failed call by itself, the error also lasts for the whole attempt."""

import pytest

from bothends import Service
from bothends.explorer import explore, recorded
from bothends.explorer.findings.causes import FindingCause
from tests.explorer.planted.events import ONE, Paid
from tests.explorer.replaying import FAILED_CALL, replay
from tests.explorer.test_functions_blamed import harms
from tests.explorer.test_functions_compared import check

pytestmark = pytest.mark.slow

CHECKOUT = """
    def post():
        for left in reversed(range({tries})):
            try:
                return requests.post(PAY, headers=KEY).raise_for_status()
            except requests.RequestException:
                if not left:
                    raise
                time.sleep({pause_s})
    def f():
        try:
            post()
        except requests.RequestException:
            {on_error}
            raise
        sql("update orders set paid = true")
"""
WRITES_OFF = 'sql("update orders set cents = 0")'


def test_a_client_that_retries_does_not_hide_the_error_path(lite):
    assert check(lite, CHECKOUT.format(tries=3, pause_s=1, on_error=WRITES_OFF)) == ["timeout_as_failure"], lite.report
    assert harms(lite) == {"orders.cents different by an error"}
    assert len(lite.report["findings"][0]["faults"]) == 3


def test_a_baseline_that_accepts_two_faults_still_covers_a_client_with_two_tries(lite):
    code = CHECKOUT.format(tries=2, pause_s=1, on_error=WRITES_OFF)
    accept = "--accept=orders.cents different by two faults: written off on purpose"
    assert check(lite, code, "--baseline=baseline.toml", accept) == [], lite.report


def test_the_retries_of_urllib3_do_not_hide_it(lite):
    code = """
        from urllib3 import Retry
        def f():
            with requests.Session() as session:
                retry = Retry(total=4, allowed_methods=None, status_forcelist=[503, 504], backoff_factor=1)
                session.mount("https://", requests.adapters.HTTPAdapter(max_retries=retry))
                try:
                    session.post(PAY, headers=KEY)
                except requests.RequestException:
                    pass
    """
    assert check(lite, code) == ["swallowed"], lite.report


def test_right_code_gets_one_more_run_for_each_error_that_it_retries(lite):
    runs = []
    for tries in (1, 3):
        assert check(lite, CHECKOUT.format(tries=tries, pause_s=1, on_error="")) == [], lite.report
        runs.append(lite.report["runs"])
    assert runs[1] - runs[0] == 5


@pytest.mark.parametrize("pause_s", ["0", "2 ** (1000 - left)"], ids=["at once", "with backoff"])
def test_a_client_that_never_gives_up_has_no_finding(lite, pause_s):
    assert check(lite, CHECKOUT.format(tries=1000, pause_s=pause_s, on_error=WRITES_OFF)) == [], lite.report


class Gateway:
    def charge(self, order, idempotency_key): ...


gateway = recorded(Gateway())


def served(handler):
    service = Service("shop")
    service.consumer("payments").handle(Paid)(handler)
    return service


def charges(paid, ctx):
    for left in (1, 0):
        try:
            return gateway.charge(paid.order, ctx.message.id)
        except OSError:
            if not left:
                raise


def swallows(paid, ctx):
    try:
        charges(paid, ctx)
    except OSError:
        return


def charges_two_orders(paid, ctx):
    for order in ("a", "b"):
        gateway.charge(order, order)


def test_the_error_ends_with_the_attempt_of_a_handler():
    assert explore(served(charges), [ONE]).ok
    assert [finding.cause for finding in replay(FAILED_CALL, served(swallows), [ONE]).findings] == [FindingCause.SWALLOWED]


def test_code_that_does_not_retry_gets_no_further_run():
    with_faults, without = (replay(fault, served(charges_two_orders), [ONE]).runs for fault in (FAILED_CALL, None))
    assert with_faults - without == 2
