"""A service with a schema for each tenant, as docs/guides/shards.md describes it."""

import os

import django
from django.core.management import execute_from_command_line, load_command_class

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "service.settings")
django.setup()
# Debian's django-pgschemas is older than Django 5.2, which expects these attributes of its commands.
type(load_command_class("django_pgschemas", "migrate")).autodetector = load_command_class("django.core", "migrate").autodetector
type(load_command_class("django_pgschemas", "runschema")).requires_system_checks = []
execute_from_command_line()
