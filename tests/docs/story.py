"""The story in README.md, from a run of its own example: ``python -m tests.docs.story`` writes it there."""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
import textwrap
from pathlib import Path

from tests.docs.pages import ROOT, blocks

__all__ = ["story"]

README = ROOT / "README.md"
COMMAND = "bothends check --app billing\n"
WIDTH = 88


def story() -> str:
    """What the command prints, with long lines wrapped and the columns closer together."""
    with tempfile.TemporaryDirectory() as directory:
        for block in blocks(README):
            if block.file is not None:
                (Path(directory) / block.file).write_text(block.text, "utf-8")
        done = subprocess.run(
            [Path(sys.executable).with_name("bothends"), *COMMAND.split()[1:]],
            cwd=directory,
            text=True,
            stdout=subprocess.PIPE,
            check=False,
        )
    if done.returncode != 1:
        raise RuntimeError(f"the check found nothing: exit status {done.returncode}\n{done.stdout}")
    lines: list[str] = []
    for line in done.stdout.splitlines():
        text, _, where = re.sub(r" {3,}(\S+\.py:\d+)$", r"\0\1", line).partition("\0")
        if where:
            lines.append(f"{text:<70}{where}")
        else:
            lines += textwrap.wrap(line, WIDTH, subsequent_indent="    ", break_on_hyphens=False) or [""]
    return "\n".join(lines) + "\n"


if __name__ == "__main__":
    page = README.read_text("utf-8")
    before, block, after = page.partition(f"{COMMAND}```\n\n```text\n")
    rest = after[after.index("```\n") :]
    README.write_text(f"{before}{block}{story()}{rest}", "utf-8")
