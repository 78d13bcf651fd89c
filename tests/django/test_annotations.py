"""``Task`` and ``TaskResult`` are generic in the backport, which Django 5.2 uses, and not in Django 6."""

import re
from pathlib import Path

import bothends


def test_no_module_subscripts_a_task_class_when_it_is_imported():
    sources = {path.name: path.read_text() for path in Path(bothends.__file__).with_name("django").rglob("*.py")}
    subscripting = {name for name, text in sources.items() if re.search(r"\bTask(Result|Context)?\[", text)}
    assert "task_calls.py" in subscripting
    assert {name for name in subscripting if "from __future__ import annotations" not in sources[name]} == set()
