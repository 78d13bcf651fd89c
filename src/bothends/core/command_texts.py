"""Finds bothends commands in error messages and advice, and splits them into words, so that a command can be rewritten without
touching users' data.

The text must quote such data: with ``shlex.quote`` in a command, and with ``repr`` elsewhere.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable
from itertools import pairwise
from typing import NamedTuple

_VERBS = (
    "--help|check|config|consumers|contracts|dead|doctor|erase|health|keys|limits|metrics|missing|mute|outbox|plan|purge"
    "|relay|requests|run|running|sagas|scheduled|schema|status|topics|trace|unmute|web|work"
)
"""All subcommands except `init` and `demo`, which create their own projects."""
_PROGRAM = rf"(?:(?:python )?manage\.py )?bothends(?= (?:{_VERBS})(?![\w-]|\.\w))"
_SHELL_QUOTED = r"""'[^']*+'|"'\""""
_WORD = rf"(?:{_SHELL_QUOTED}|[^\s`'])++"
_WORD_IN_PROSE = rf"(?!{_PROGRAM})(?:(?:{_SHELL_QUOTED})++|[\w@%+=:,./-]+(?<![.,:]))"
_TAKE_ANY_TEXT = ("--", "--id", "--key", "--source", "--topic")
_PIECE = re.compile(
    rf"`(?P<code>{_PROGRAM})(?P<code_words>(?: {_WORD})++)`"
    rf"|(?<![\w./-])(?P<prose>{_PROGRAM})(?P<prose_words>(?: {_WORD_IN_PROSE})++)"
    r"""|(?<![\w\\])b?(?:'(?:[^'\\\n]|\\.)*+'|"(?:[^"\\\n]|\\.)*+")"""
    r"|(?P<mark>`|; )"
)
"""Matches a command in backticks, a command in prose, a quoted value, or a backtick or semicolon outside of these."""


class SuggestedCliCommand(NamedTuple):
    """A bothends command line that is mentioned in a message for people."""

    program: str
    words: tuple[str, ...]
    """The arguments as they are typed, with their quotes. If the command is not in backticks, words of the sentence may
    follow."""
    in_backticks: bool = False

    def __str__(self) -> str:
        line = " ".join([self.program, *self.words])
        return f"`{line}`" if self.in_backticks else line

    def has_option(self, name: str) -> bool:
        return any(word == name and before not in _TAKE_ANY_TEXT for before, word in pairwise(("", *self.words)))

    def with_option(self, name: str, value: str) -> SuggestedCliCommand:
        end = len(self.words) - 2 if self.words[-2:-1] == ("--",) else len(self.words)
        return self._replace(words=(*self.words[:end], name, shlex.quote(value), *self.words[end:]))


def argument(value: str) -> str:
    """Shell-quotes a user's value for use as a command's last argument. Puts ``--`` before it if it would be read as an
    option."""
    return ("-- " if value.startswith("-") else "") + shlex.quote(value)


def rewritten(text: str, change: Callable[[SuggestedCliCommand], SuggestedCliCommand]) -> str:
    """Returns the text with ``change`` applied to each command of bothends."""

    def replace(piece: re.Match[str]) -> str:
        if (program := piece["code"] or piece["prose"]) is None:
            return piece[0]
        words = re.findall(_WORD, piece["code_words"] or piece["prose_words"])
        return str(change(SuggestedCliCommand(program, tuple(words), in_backticks=piece["code"] is not None)))

    return _PIECE.sub(replace, text) if "bothends " in text else text


def what_and_fix(text: str) -> tuple[str, str]:
    """Splits an error message at its first unquoted semicolon, into what is wrong and what to do. The second part may be
    empty."""
    mark = next((piece for piece in _PIECE.finditer(text) if piece["mark"] == "; "), None)
    return (text, "") if mark is None else (text[: mark.start()], text[mark.end() :])


def code_apart(text: str) -> list[str]:
    """Splits a text at its backticks, so that every second part is code."""
    cuts = [-1]
    for piece in _PIECE.finditer(text):
        if piece["code"]:
            cuts += [piece.start(), piece.end() - 1]
        elif piece["mark"] == "`":
            cuts.append(piece.start())
    return [text[start + 1 : end] for start, end in zip(cuts, [*cuts[1:], len(text)], strict=True)]
