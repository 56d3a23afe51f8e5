from django.conf import settings


class SharedRouter:
    """Writes shared tables on the connection to main, and reads them from the copy in the tenant's region."""

    def db_for_write(self, model, **hints):
        return "shared" if model._meta.app_config.name in settings.SHARED_APPS else "default"

    def db_for_read(self, model, **hints):
        # The request after a login must find its session, which the copy may lack for a second.
        return "shared" if model._meta.app_label == "sessions" else "default"

    def allow_relation(self, one, other, **hints):
        return True  # Both connections reach the same database.
