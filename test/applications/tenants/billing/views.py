import json
import sys

from django.contrib.admin.models import ADDITION, LogEntry
from django.contrib.auth import login
from django.contrib.auth.models import User
from django.db import transaction
from django.http import HttpResponseServerError, JsonResponse
from django.urls import path

from accounts.models import Job
from billing.models import Invoice, Outbox


def add_invoice(request):
    """A request that names a new user writes in main first, and at once refers to that row in the shard."""
    asked = json.loads(request.body)
    author = request.tenant.owner
    if asked["user"]:
        author = User.objects.create_user(asked["user"])
        login(request, author)
    with transaction.atomic():
        invoice = Invoice.objects.create(order=asked["order"], author=author, plan=request.tenant.plan)
        LogEntry.objects.log_actions(author.pk, [invoice], ADDITION)
        Outbox.objects.create(payload={"order": invoice.order})
    return JsonResponse({})


def relay(request):
    """Moves the outbox to the shared queue. After a failure between the two commits, the key keeps a job from being added twice."""
    with transaction.atomic():
        due = list(Outbox.objects.select_for_update(skip_locked=True))
        Job.objects.bulk_create([Job(id=row.id, tenant=request.tenant, payload=row.payload) for row in due], ignore_conflicts=True)
        Outbox.objects.filter(id__in=[row.id for row in due]).delete()
    return JsonResponse({})


def orders(request):
    jobs = Job.objects.using("shared").filter(tenant=request.tenant)
    return JsonResponse({"invoiced": list(Invoice.objects.values_list("order", flat=True)), "queued": [job.payload["order"] for job in jobs]})


def handler500(request):
    return HttpResponseServerError(repr(sys.exception()))


urlpatterns = [path("invoices", add_invoice), path("relay", relay), path("orders", orders)]
