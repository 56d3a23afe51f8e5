"""Each shard has its own web servers, which SHARD names. Sign-ups and migrations run without it, in main.

The gateways, the database and the role come from PGHOST, PGPORT, PGDATABASE, PGUSER and PGPASSWORD.
"""

import os


def connection(options):
    return {"ENGINE": "django_pgschemas.postgresql_backend", "NAME": os.environ["PGDATABASE"], "OPTIONS": {"options": options},
            "CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True}


DATABASES = {
    "default": connection(f"-c quorate.shard={os.environ.get('SHARD', 'main')} -c quorate.read=bounded:1s"),
    "shared": connection("-c quorate.shard=main"),
}
DATABASE_ROUTERS = ["service.routers.SharedRouter", "django_pgschemas.routers.SyncRouter"]

SHARED_APPS = ["django_pgschemas", "django.contrib.contenttypes", "django.contrib.auth", "django.contrib.sessions", "accounts"]
TENANT_APPS = ["django.contrib.admin", "billing"]
INSTALLED_APPS = SHARED_APPS + TENANT_APPS
TENANTS = {
    "public": {"APPS": SHARED_APPS},
    "default": {"APPS": TENANT_APPS, "TENANT_MODEL": "accounts.Tenant", "DOMAIN_MODEL": "accounts.Domain", "URLCONF": "billing.views"},
}

ROOT_URLCONF = "billing.views"
MIDDLEWARE = [
    "django_pgschemas.middleware.TenantMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
]
ALLOWED_HOSTS = [".localhost"]
SECRET_KEY = "only for this test"
SILENCED_SYSTEM_CHECKS = ["admin.E403", "admin.E406", "admin.E409"]  # Of the admin, only its table of changes is used.
LOGGING = {"version": 1, "handlers": {"stderr": {"class": "logging.StreamHandler"}}, "loggers": {"django.request": {"handlers": ["stderr"]}}}
