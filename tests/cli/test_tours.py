"""The tours through all commands are slow, so this tells at once when a new command is missing in one."""

import inspect

from tests.cli import every_command
from tests.docs.command_line import commands
from tests.features.lost_events.readers import reading_commands


def test_the_tour_of_rights_names_each_command():
    source = inspect.getsource(every_command)
    assert [name for name, _ in commands() if f'"{name.removeprefix("bothends ")}"' not in source] == []


def test_the_tour_over_odd_rows_has_arguments_for_each_reading_command():
    given = {name: [["x"]] for name in ("dead show", "keys show", "requests show", "trace")}
    assert {name for name, more in reading_commands(given) if more == ["x"]} == given.keys()
