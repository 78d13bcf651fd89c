"""Runs the commands, which have one module per group. ``execute`` turns errors into two lines and an exit status.

``--version`` shows the commit too, because people install from the main branch, where builds share a version number.
"""

import importlib
import os
import re
import sys
from collections.abc import Sequence
from contextlib import nullcontext
from itertools import pairwise
from typing import Any

import typer

from bothends.cli.output import complain, copyable, only_json
from bothends.core.command_texts import what_and_fix
from bothends.errors import Blame, BothendsError, PublishError, hint
from bothends.runtime.child_link import SpareProcess

EXIT_FAILED, EXIT_WRONG_USE, EXIT_INTERRUPTED = 1, 2, 130

_EXTRA = re.compile(r"unexpected extra argument\S* \(([^\s)]+)")
_DEFAULT_FIXES = {Blame.BROKER: "check that the broker is running, and that `bothends config` shows the right URL"}
_RIGHTS = "check that `bothends config` shows the right user, and that the broker grants that user this permission"
_COMMANDS = {
    "relay": "processes",
    "work": "processes",
    "run": "processes",
    "status": "status",
    "running": "status",
    "config": "status",
    "trace": "trace",
    "health": "status",
    "mute": "mutes",
    "unmute": "mutes",
    "init": "init",
    "purge": "purge",
    "erase": "erasure",
    "check": "check",
    "demo": "demo",
    "web": "web",
    "metrics": "metrics",
    "doctor": "doctor",
    "plan": "doctor",
}
_GROUPS = {
    "dead": "Manage dead letters: messages that failed permanently.",
    "keys": "Manage ordering keys whose messages are waiting.",
    "scheduled": "List, cancel or run timers and delayed events.",
    "sagas": "Inspect, abort and repair saga instances.",
    "limits": "Show or override rate and concurrency limits.",
    "missing": "Manage events that were published but never arrived.",
    "outbox": "Resend published events that the outbox has retained.",
    "consumers": "List, pause, resume, reset or remove consumers.",
    "requests": "Show requests that were sent with ask(), and their replies.",
    "topics": "Check, create or delete the application's topics.",
    "contracts": "Store event schemas as files, and find breaking changes.",
    "schema": "Create, upgrade or inspect the bothends tables.",
}
_GROUP_MODULES = {"scheduled": "timers", "missing": "lost_events.missing", "outbox": "lost_events.outbox"}
"""The modules that are named after a feature. Every other group has a module of its own name."""


def build(arguments: Sequence[str] = ()) -> typer.Typer:
    """Builds the Typer application. If ``arguments`` begin with a command's name, it imports only that command, otherwise all.

    A killed supervisor must be replaced quickly, and importing all commands takes long.
    """
    only = {*arguments[:1]} & {*_COMMANDS, *_GROUPS}
    app = typer.Typer(
        name="bothends",
        no_args_is_help=True,
        add_completion=True,
        pretty_exceptions_enable=False,
        rich_markup_mode=None,
        help="Reliable events between services, with a transactional outbox and an inbox. A database change and its event "
        "commit together, every event is delivered at least once, and it takes effect in the consumer's database "
        "only once.",
    )
    app.callback()(_options)
    for verb, module in _COMMANDS.items():
        if not only or verb in only:
            app.command()(getattr(importlib.import_module(f"bothends.cli.{module}"), verb))
    for name, help in _GROUPS.items():
        if not only or name in only:
            module = _GROUP_MODULES.get(name, name)
            app.add_typer(importlib.import_module(f"bothends.cli.{module}").app, name=name, help=help)
    return app


def _version(asked: bool) -> None:
    if asked:
        from bothends.cli.version import version_text

        print(version_text())
        raise typer.Exit


def _options(
    debug: bool = typer.Option(False, "--debug", help="Show the traceback of an error."),
    version: bool = typer.Option(
        False, "--version", help="Show the versions of bothends and of its storage formats.", is_eager=True, callback=_version
    ),
) -> None:
    """Defines the global options. ``execute`` has already read them, since they also apply to errors in the arguments."""


def execute(arguments: list[str], early: list[SpareProcess]) -> int:
    """Runs one command, and returns the exit status. ``early`` are processes started in advance, which a supervisor may use as
    its first children."""
    debug = "--debug" in arguments or bool(os.environ.get("BOTHENDS_DEBUG"))
    try:
        with only_json() if _prints_a_document(arguments) else nullcontext():
            status_ = build(arguments)(arguments, prog_name=_program(), obj=early, standalone_mode=False)
        return status_ if isinstance(status_, int) else 0
    except typer.Exit as error:
        return error.exit_code
    except typer.Abort, KeyboardInterrupt:
        complain("the command was interrupted before it finished")
        return EXIT_INTERRUPTED
    except BrokenPipeError:  # the reader, such as `head`, has closed the pipe
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 0
    except Exception as error:
        usage_status = _print_usage_error(error)
        if usage_status is None and debug:
            raise
        migrates = ("schema", "apply") in pairwise(arguments)
        return _told(error, _app_in(arguments), migrates=migrates) if usage_status is None else usage_status


def _program() -> str | None:
    """Returns the name for the usage line, or None if typer can tell it from the process."""
    typed = hint("bothends --help").removesuffix(" --help")
    return None if typed == "bothends" else typed


def _prints_a_document(arguments: Sequence[str]) -> bool:
    verb = next((argument for argument in arguments if not argument.startswith("-")), "")
    return "--json" in arguments and "--help" not in arguments and verb not in ("relay", "work", "run", "demo")


def _app_in(arguments: Sequence[str]) -> str | None:
    """Returns the application that the arguments name with ``--app``, or None."""
    parts = [
        part for argument in arguments for part in (argument.split("=", 1) if argument.startswith("--app=") else [argument])
    ]
    return next((value for name, value in pairwise(parts) if name == "--app"), None)


def _told(error: Exception, app: str | None, *, migrates: bool) -> int:
    """Prints an error in two lines, what is wrong and what to do, and returns the exit status."""
    if isinstance(error, BothendsError):
        what, fix = what_and_fix(str(error))
        denied = isinstance(error, PublishError) and error.reason == "denied"
        complain(what, copyable(fix or (_RIGHTS if denied else _DEFAULT_FIXES.get(error.blame, "")), app))
        return EXIT_FAILED if error.blame in (Blame.DATABASE, Blame.BROKER, Blame.TOPIC) else EXIT_WRONG_USE
    from bothends.stores.faults import sqlstate_of

    fix = "add --debug before the command name to see the traceback"
    if isinstance(error, ImportError):
        complain(f"the application cannot be imported: {error}", fix)
        return EXIT_WRONG_USE
    if sqlstate_of(error) == "42501":  # insufficient privilege
        fix = (
            "`bothends schema sql --grants relay=ROLE` prints the GRANT statements that a role needs; run them as the owner "
            "of the tables"
        )
        fix = "run this command as the owner of the tables, or as a role that may create them" if migrates else fix
    complain(f"{type(error).__name__}: {error}", copyable(fix, app))
    return EXIT_FAILED


def _print_usage_error(error: Exception) -> int | None:
    """Prints typer's message about wrong arguments and returns the exit status, or returns None for any other error.

    Depending on typer's version, its errors are click's or a copy of them, so they are recognised by class name.
    """
    if not any(base.__name__ == "ClickException" for base in type(error).__mro__):
        return None
    context = getattr(error, "ctx", None)
    message = error.format_message()  # type: ignore[attr-defined]
    if type(error).__name__ == "NoArgsIsHelpError":
        print(message, file=sys.stderr)
    else:
        used = f"`{context.command_path if context else 'bothends'} --help` shows the usage"
        complain(message, _app_option_hint(message, context) or used)
    return EXIT_WRONG_USE


def _app_option_hint(message: str, context: Any) -> str | None:
    """Returns the advice to use ``--app`` if the usage error is an extra argument to a command that has that option, otherwise
    None."""
    extra = _EXTRA.search(message)
    parameters = context.command.params if context else []
    has_option = any("--app" in p.opts for p in parameters)
    has_argument = any(p.param_type_name == "argument" and p.metavar == "APP" for p in parameters)
    if extra is None or not has_option or has_argument:
        return None
    return f"this command takes the application as an option: --app {extra[1]}"
