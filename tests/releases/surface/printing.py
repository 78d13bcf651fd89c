"""Prints a part of the surface: ``python -m tests.releases.surface.printing PART``.

PART is ``declared``, ``json``, or ``listed`` for the Python names of ``public.txt`` alone. Each part needs a process of its
own, since it configures Django or changes the environment.
"""

import sys

from tests.releases.surface import declared, lines, public, python

[part] = sys.argv[1:]
if part == "json":
    from tests.releases.surface import story

    surface = story.told()
else:
    from tests.releases.surface import project

    project.set_up()
    surface = python.of_list(public.listed())
    if part == "declared":
        surface |= declared.declared() | project.offered()
print(lines.written(surface), end="")
