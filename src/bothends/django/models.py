"""Declares the dashboard's permissions. Django attaches permissions to a model, so there is one, without a table."""

from __future__ import annotations

from typing import Any

from django.db import models


class _EmptyQuerySetManager(models.Manager[Any]):
    """A model manager whose querysets are empty, so that ``dumpdata``, which also reads unmanaged models, does not query the
    missing table."""

    def get_queryset(self) -> models.QuerySet[Any]:
        return super().get_queryset().none()


class Dashboard(models.Model):
    id: models.AutoField[int, int] = models.AutoField(primary_key=True)
    objects = _EmptyQuerySetManager()

    class Meta:
        managed = False
        base_manager_name = "objects"
        default_permissions = ()
        permissions = (
            ("view_dashboard", "Can see the dashboard, with the bodies of messages"),
            ("operate_dashboard", "Can see the dashboard, and redrive, edit, discard and pause"),
        )
