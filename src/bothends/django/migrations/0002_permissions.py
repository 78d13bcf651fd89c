"""Records the model that carries the dashboard's permissions. It runs no SQL."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = (("bothends", "0001_tables"),)
    operations = (
        migrations.CreateModel("Dashboard", [("id", models.AutoField(primary_key=True, serialize=False))], {
            "managed": False, "base_manager_name": "objects", "default_permissions": (), "permissions": (
                ("view_dashboard", "Can see the dashboard, with the bodies of messages"),
                ("operate_dashboard", "Can see the dashboard, and redrive, edit, discard and pause"))}),
    )
