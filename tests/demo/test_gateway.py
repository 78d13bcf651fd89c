"""The gateway and its client, over real HTTP."""

import json
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from decimal import Decimal
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from bothends import NOT_DONE, NotSent, Permanent
from bothends.demo.audit import GatewayCharge
from bothends.demo.gateway import DemoPaymentGateway, read_charges
from bothends.demo.gateway_client import PaymentGatewayClient
from tests.ports import reserved_port
from tests.waiting import HANG_S, until


@contextmanager
def running(ledger: Path, **options: float) -> Iterator[DemoPaymentGateway]:
    gateway = DemoPaymentGateway(ledger, **{"late_every": 10**9, **options})  # type: ignore[arg-type]
    thread = threading.Thread(target=gateway.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    try:
        yield gateway
    finally:
        gateway.shutdown()
        gateway.server_close()
        thread.join(HANG_S)
    assert not thread.is_alive()


@pytest.fixture(autouse=True)
def _patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine, an answer can take longer than the second that the demo's wallet waits."""
    monkeypatch.setattr("bothends.demo.gateway_client.TIMEOUT_S", HANG_S)


@pytest.fixture
def ledger(tmp_path: Path) -> Path:
    return tmp_path / "charges.jsonl"


def test_a_key_charges_once_however_often_it_comes(ledger: Path) -> None:
    with running(ledger) as gateway:
        wallet = PaymentGatewayClient(gateway.url)
        receipts = {wallet.charge("charge-1", Decimal("15.30")) for _ in range(3)}
        assert len(receipts) == 1
        assert wallet.charge("charge-2", Decimal("15.30")) not in receipts
        assert read_charges(ledger) == [
            GatewayCharge("charge-1", Decimal("15.30")),
            GatewayCharge("charge-2", Decimal("15.30")),
        ]


def test_a_key_charges_once_when_many_come_at_once(ledger: Path) -> None:
    with running(ledger) as gateway, ThreadPoolExecutor(16) as pool:
        receipts = list(pool.map(lambda _: PaymentGatewayClient(gateway.url).charge("charge-1", Decimal(1)), range(50)))
    assert len(set(receipts)) == 1
    assert len(read_charges(ledger)) == 1


def test_a_key_with_another_amount_is_refused(ledger: Path) -> None:
    with running(ledger) as gateway:
        PaymentGatewayClient(gateway.url).charge("charge-1", Decimal(1))
        with pytest.raises(Permanent, match="used for 1 before"):
            PaymentGatewayClient(gateway.url).charge("charge-1", Decimal(2))
    assert read_charges(ledger) == [GatewayCharge("charge-1", Decimal(1))]


def test_what_became_of_a_charge_can_be_found_out(ledger: Path) -> None:
    with running(ledger) as gateway:
        wallet = PaymentGatewayClient(gateway.url)
        key = "refund-C5/36 379?é%41\u4e00"
        assert wallet.find(key) is NOT_DONE
        receipt = wallet.charge(key, Decimal(1))
        assert wallet.find(key) == receipt
        assert read_charges(ledger)[0].key == key


def test_a_late_answer_comes_after_the_charge(ledger: Path) -> None:
    with running(ledger, late_every=1, late_s=100) as gateway:
        wallet = PaymentGatewayClient(gateway.url)
        wallet._connected().sock.settimeout(0.2)  # for the first call only, after which the wallet connects anew
        with pytest.raises(TimeoutError):
            wallet.charge("charge-1", Decimal(1))
        until(lambda: wallet.find("charge-1") is not NOT_DONE)
        assert read_charges(ledger) == [GatewayCharge("charge-1", Decimal(1))]
        receipt = wallet.find("charge-1")
        assert receipt == wallet.charge("charge-1", Decimal(1))  # only the first answer is late
    assert len(read_charges(ledger)) == 1


def test_nobody_there_means_nothing_was_sent() -> None:
    with reserved_port() as nobody, pytest.raises(NotSent):
        PaymentGatewayClient(f"http://127.0.0.1:{nobody}").charge("charge-1", Decimal(1))


@pytest.mark.parametrize(
    ("path", "key", "body", "status"),
    [
        ("/charges", "", b'{"amount":"1"}', 400),
        ("/charges", "k" * 301, b'{"amount":"1"}', 400),
        ("/other", "k", b'{"amount":"1"}', 400),
        ("/charges", "k", b"{}", 400),
        ("/charges", "k", b"not json", 400),
        ("/charges", "k", b'{"amount":"NaN"}', 400),
        ("/charges", "k", b'{"amount":"0"}', 400),
        ("/charges", "k", b'{"amount":"-1"}', 400),
        ("/charges", "k", b'{"amount":[1]}', 400),
        ("/charges", "k", b"x" * 70_000, 413),
    ],
)
def test_what_is_no_charge_is_refused(ledger: Path, path: str, key: str, body: bytes, status: int) -> None:
    with running(ledger) as gateway:
        parts = urlsplit(gateway.url)
        connection = HTTPConnection(str(parts.hostname), parts.port, timeout=HANG_S)
        connection.request("POST", path, body, {"Idempotency-Key": key} if key else {})
        response = connection.getresponse()
        assert response.status == status
        assert "error" in json.loads(response.read())
        connection.close()
    assert read_charges(ledger) == []


@pytest.mark.slow
def test_the_gateway_is_a_process_that_ends_with_its_parent(ledger: Path) -> None:
    process = subprocess.Popen(
        [sys.executable, "-m", "bothends.demo.gateway", str(ledger)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    assert process.stdout is not None
    wallet = PaymentGatewayClient(process.stdout.readline().strip())
    wallet.charge("charge-1", Decimal("2.50"))
    _, warnings = process.communicate(timeout=HANG_S)
    assert (process.returncode, warnings) == (0, "")
    assert read_charges(ledger) == [GatewayCharge("charge-1", Decimal("2.50"))]
