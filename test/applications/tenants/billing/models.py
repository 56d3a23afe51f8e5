"""The tables that each tenant has in its schema, beside Django's django_admin_log."""

import uuid

from django.conf import settings
from django.db import models


class Outbox(models.Model):
    """A job that is committed with the tenant's rows, and reaches the shared queue later."""

    id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    payload = models.JSONField()


class Invoice(models.Model):
    order = models.IntegerField()
    author = models.ForeignKey(settings.AUTH_USER_MODEL, models.PROTECT)
    plan = models.ForeignKey("accounts.Plan", models.PROTECT)
