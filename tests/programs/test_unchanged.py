"""The programs that fix the API stay as their users wrote them. If one fails, mend bothends and not the program."""

import hashlib
from pathlib import Path

SHA256_BEGINS = {
    "drivers.py": "a86fd2e6046a9e00",
    "events.py": "69a31b953e1671e3",
    "fastapi_orders.py": "65a0f851ecaf0668",
    "import_with_savepoints.py": "e7ce424dfb5520fa",
    "inventory.py": "962dc09dbdfcadff",
    "models.py": "eeb0ee7be10c1d1a",
    "must_not_type_check.py": "364feb823e742b55",
    "operator.sh": "4423ff7b90e8105b",
    "payments.py": "84ba5f83e61125b5",
    "test_inventory.py": "0b310ed7475d9c78",
    "two_consumers.py": "82415ab1944732aa",
}


def test_no_program_was_edited() -> None:
    found = {name: hashlib.sha256(Path(__file__).with_name(name).read_bytes()).hexdigest()[:16] for name in SHA256_BEGINS}
    assert found == SHA256_BEGINS
