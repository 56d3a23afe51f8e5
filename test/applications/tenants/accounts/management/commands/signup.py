import subprocess

from django.contrib.auth.models import User
from django.core.management import BaseCommand, call_command

from accounts.models import Domain, Plan, Tenant


class Command(BaseCommand):
    help = "Creates a tenant in main and gives it to a shard. Repeat the command if it fails."

    def add_arguments(self, parser):
        parser.add_argument("name")
        parser.add_argument("shard")
        parser.add_argument("paxosctl", nargs="*", help="flags for paxosctl, after --")

    def handle(self, name, shard, paxosctl, **options):
        owner, _ = User.objects.get_or_create(username=name)
        plan, _ = Plan.objects.get_or_create(name="basic")
        # Tenant.save would make the schema too, but deletes the tenant if that fails. These steps go on where they have stopped.
        Tenant.objects.bulk_create([Tenant(schema_name=name, owner=owner, plan=plan)], ignore_conflicts=True)
        tenant = Tenant.objects.get(schema_name=name)
        if not tenant.create_schema(verbosity=0):
            call_command("migrateschema", schemas=[name], verbosity=0)
        subprocess.run(["paxosctl", "shard", "move", name, "--to", shard, *paxosctl], check=True)
        Domain.objects.get_or_create(tenant=tenant, domain=f"{name}.localhost")  # Requests find the tenant from here on.
