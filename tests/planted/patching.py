"""Applies a patch with git, and takes it back."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


def misfit(patch: Path, tree: Path) -> str | None:
    """Returns git's reason why the patch does not apply, or None if it does. Changes nothing."""
    done = _apply(patch, tree, "--check")
    return done.stderr.strip() if done.returncode else None


@contextmanager
def applied(patch: Path, tree: Path) -> Iterator[None]:
    _change(patch, tree)
    try:
        yield
    finally:
        _change(patch, tree, "--reverse")


def _change(patch: Path, tree: Path, *options: str) -> None:
    done = _apply(patch, tree, "--apply", "--numstat", "-z", *options)
    if done.returncode:
        raise RuntimeError(f"git could not change {tree} by {patch}: {done.stderr}")
    # Python takes bytecode for fresh if the source has the same size, and was changed in the same second.
    for line in filter(None, done.stdout.split("\0")):
        changed = tree / line.split("\t")[-1]
        for compiled in changed.parent.glob(f"__pycache__/{changed.stem}.*.pyc"):
            compiled.unlink()


def _apply(patch: Path, tree: Path, *options: str) -> subprocess.CompletedProcess[str]:
    # If git found a repository above the tree, or one named by a hook's variables, it would look for the files there.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    return subprocess.run(
        ["git", "apply", "--whitespace=nowarn", *options, patch.resolve()],
        cwd=tree,
        env=environment | {"GIT_CEILING_DIRECTORIES": str(tree.resolve().parent)},
        capture_output=True,
        text=True,
        check=False,
    )
