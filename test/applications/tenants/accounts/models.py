"""The shared tables, beside Django's users and sessions. They are in the schema public, and so in the shard main."""

from django.conf import settings
from django.db import models
from django_pgschemas.models import DomainMixin, TenantMixin


class Domain(DomainMixin):
    pass


class Tenant(TenantMixin):
    owner = models.ForeignKey(settings.AUTH_USER_MODEL, models.PROTECT)
    plan = models.ForeignKey("Plan", models.PROTECT)


class Job(models.Model):
    """A queue for all tenants, which their outboxes fill."""

    id = models.UUIDField(primary_key=True)
    tenant = models.ForeignKey(Tenant, models.CASCADE)
    payload = models.JSONField()


class Plan(models.Model):
    name = models.CharField(max_length=20, unique=True)
