"""``call_command`` serves commands with and without the option ``--app``."""

import pytest

from tests.django.project import Project

pytestmark = pytest.mark.slow

CALLS = """
from django.core.management import call_command
call_command("migrate", verbosity=0)
call_command("bothends", "plan", "--rate", "10")
call_command("bothends", "dead", "list")
call_command("bothends", "config")
print("all have run")
"""


def test_only_commands_that_have_the_option_get_it(tmp_path):
    assert "all have run" in Project(tmp_path).python(CALLS)
