"""Prints the surface of the bothends that is imported: ``python -m tests.releases.surface PART [RECORDING ...]``.

PART is ``declared`` or ``json``. With recordings, the Python names are those that they have.
"""

import sys
from pathlib import Path

import bothends
from tests.releases.surface import declared, lines, python

part, *recordings = sys.argv[1:]
tree = Path(bothends.__file__).parents[2]
if part != "json" and (tree / "src/bothends/django").is_dir():  # some of its names exist only in a project
    import django
    from django.conf import settings

    settings.configure(
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "bothends.django"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "project.db"}},
        BOTHENDS={"SERVICE": "project"},
    )
    django.setup()
if part == "json":
    from tests.releases.surface import story

    surface = story.told()
elif recordings:
    surface = declared.declared(tree) | python.looked_up(lines.read("".join(Path(one).read_text() for one in recordings)))
else:
    surface = declared.declared(tree) | python.recorded(python.named_in(tree))
print(lines.written(surface), end="")
