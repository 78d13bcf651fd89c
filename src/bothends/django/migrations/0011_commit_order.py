"""Takes the tables to version 16. Going back leaves them so, since the release before runs on them."""

from django.db import migrations

from bothends.django.tables import migrate

VERSION = 16


class Migration(migrations.Migration):
    dependencies = (("bothends", "0010_arrived_calls"),)
    atomic = False  # it tries again in a new transaction if a table is locked
    operations = (migrations.RunPython(lambda _, editor: migrate(editor.connection), migrations.RunPython.noop),)
