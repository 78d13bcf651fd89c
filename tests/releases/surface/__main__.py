"""Prints the surface of the bothends that is imported: ``python -m tests.releases.surface PART [RECORDING ...]``.

PART is ``declared``, ``json``, or ``listed`` for the Python names of ``public.txt`` alone. With recordings, the Python names
are those that they have. Without, they are those of ``public.txt``, or what the pages name in a release before that list.
"""

import sys
from pathlib import Path

import bothends
from tests.releases.surface import declared, lines, project, public, python

part, *recordings = sys.argv[1:]
tree = Path(bothends.__file__).parents[2]
if part == "json":
    from tests.releases.surface import story

    surface = story.told()
else:
    project.set_up()
    surface = {} if part == "listed" else declared.declared(tree) | project.offered()
    if recordings:
        surface |= python.looked_up(lines.read("".join(Path(one).read_text() for one in recordings)))
    elif (tree / public.FILE).exists():
        surface |= python.of_list(public.listed(tree))
    else:
        surface |= python.recorded(python.named_in(tree))
print(lines.written(surface), end="")
