"""Says which files the result of some tests can depend on.

Every file counts, except those under ``tests``, the pages, and the parts that ``areas.toml`` lists. These count where they are
named: by the tests, or by a helper that the tests name. Text is all that is looked at, so a comment can make a file count.
"""

import functools
import hashlib
import os
import re
import subprocess
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path, PurePosixPath
from typing import Any

from tests.runs.areas import Selection, is_test_file, within

_SUITE = Selection(["tests/conftest.py", "tests/__init__.py", "tests/suite"])


def git(root: Path, command: str, *arguments: str) -> list[str]:
    """Returns the paths that it prints."""
    printed = subprocess.run(["git", command, "-z", *arguments], cwd=root, stdout=subprocess.PIPE, check=True).stdout
    return sorted({*printed.decode(errors="surrogateescape").split("\0")} - {""})


def _files_of(module: str) -> Iterator[str]:
    """Yields the files that importing or running this dotted name may run."""
    names = module.split(".")
    for depth in range(2, len(names) + 1):
        yield from (f"{'/'.join(names[:depth])}{end}" for end in (".py", "/__init__.py"))
    yield f"{'/'.join(names)}/__main__.py"


def _places_named(text: str, folder: str) -> Iterator[str]:
    """Yields paths of files and folders, of which most do not exist."""
    modules = re.findall(r"\btests(?:\.\w+)+", text)
    for package, names in re.findall(r"from (tests[\w.]*) import (\([^)]*\)|.*)", text):
        modules += [f"{package}.{name}" for name in re.findall(r"\w+", names)]
    for module in modules:
        yield from _files_of(module)
    yield from (path.rstrip("./") for path in re.findall(r'"(tests/[\w./-]+)', text))
    yield from (f"tests/{name}" for name in re.findall(r'"tests" / "([\w.]+)', text))
    for up, name in re.findall(r'__file__\)(?:\.resolve\(\))?\.parents\[(\d)\] / "([\w./]+)', text):
        yield os.path.normpath(f"{folder}/{'../' * int(up)}{name}")
    if "__file__" in text and folder != "tests":
        yield from (f"{folder}/{name}{end}" for name in re.findall(r'"(\w[\w.-]*)', text) for end in ("", ".py"))


class Tree:
    """The files of a checkout that git does not ignore, as they are when first read. ``gone`` are deleted ones to consider."""

    def __init__(self, root: Path, table: Mapping[str, Any], gone: Iterable[str] = ()) -> None:
        self._root, self._table = root, table
        listed = git(root, "ls-files", "--cached", "--others", "--exclude-standard")
        self.files = sorted({*gone, *(path for path in listed if (root / path).is_file())})
        self._content = functools.cache(self._read)
        self._helpers_of = functools.cache(self._helpers_named_in)
        self._in: dict[str, list[str]] = {}
        """For each file itself, and for each folder what it holds."""
        for path in self.files:
            for place in (path, *map(str, PurePosixPath(path).parents)):
                self._in.setdefault(place, []).append(path)

    def needed_by(self, selection: Selection) -> set[str]:
        parts = self._table["parts"]
        used = self._with_helpers(self._own(selection))
        text = self._text(used)
        named = self._held([part for part, pattern in parts.items() if pattern and re.search(pattern, text)])
        text += self._text(path for path in named if not within(path, "src"))
        pages = {*re.findall(r"[\w-]+\.md", text)}
        named |= {path for path in self.files if PurePosixPath(path).name in pages}
        named |= self._held([place for reader, places in self._table["reads"].items() if reader in used for place in places])
        always = {path for path in self.files if not path.endswith(".md")} - self._held(["tests", *parts])
        suite = self._with_helpers(path for path in self.files if _SUITE.has(path)) - self._held(parts)
        return (always | suite | used | named) - {*self._table["order_only"]}

    def digest(self, paths: Iterable[str]) -> str:
        files = [(path, os.access(self._root / path, os.X_OK), hashlib.sha256(self._content(path)).digest()) for path in paths]
        return hashlib.sha256(repr(sorted(files)).encode()).hexdigest()

    def written_at(self, paths: Iterable[str]) -> dict[str, int]:
        """Tells of a file that was changed, and changed back."""
        return {path: (self._root / path).stat().st_mtime_ns for path in paths if (self._root / path).exists()}

    def _own(self, selection: Selection) -> Iterator[str]:
        """Yields the chosen tests, whatever lies beside them but other tests, and each ``conftest.py`` above them."""
        for place in selection.tests:
            folder = PurePosixPath(place).parent if is_test_file(place) else PurePosixPath(place)
            for path in self._in.get(place if folder.name == "tests" else str(folder), ()):
                if (selection.has(path) or not is_test_file(path)) and not _SUITE.has(path):
                    yield path
            above = [f"{one}/{name}" for one in folder.parents[:-2] for name in ("conftest.py", "__init__.py")]
            yield from self._held(above)

    def _held(self, places: Iterable[str]) -> set[str]:
        return {path for place in places for path in self._in.get(place, ())}

    def _with_helpers(self, paths: Iterable[str]) -> set[str]:
        found = set(paths)
        waiting = list(found)
        while waiting:
            new = self._helpers_of(waiting.pop()) - found
            found |= new
            waiting += new
        return found

    def _helpers_named_in(self, path: str) -> set[str]:
        """A folder stands for all in it but its tests. The suite's own files count for everybody, so they are left out."""
        text = self._text([path])
        if _SUITE.has(path):  # it speaks of many modules that it does not run
            text = "\n".join(re.findall(r"(?m)^ *(?:from \S+ )?import (?:\([^)]*\)|.*)", text))
        places = {*_places_named(text, str(PurePosixPath(path).parent))}
        places = {place for place in places if place.startswith("tests/")}
        return {one for one in self._held(places) if (one in places or not is_test_file(one)) and not _SUITE.has(one)}

    def _text(self, paths: Iterable[str]) -> str:
        return "\n".join(self._content(path).decode(errors="replace") for path in paths if path.endswith((".py", ".sh")))

    def _read(self, path: str) -> bytes:
        return (self._root / path).read_bytes() if (self._root / path).is_file() else b""
