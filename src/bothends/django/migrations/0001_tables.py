"""Creates the tables. Each later version of them has a migration like this one, so that ``migrate`` has something to run."""

from django.db import migrations

from bothends.django.tables import migrate

VERSION = 7


class Migration(migrations.Migration):
    initial = True
    atomic = False  # it tries again in a new transaction if a table is locked
    operations = (
        migrations.RunPython(lambda _, editor: migrate(editor.connection), lambda _, editor: migrate(editor.connection, 0)),
    )
