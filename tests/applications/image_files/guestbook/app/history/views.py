"""Writes and reads in one transaction, so that no restore or failover can come between the two."""

from book.models import Entry
from django.core.management import call_command
from django.db import connection, transaction
from django.http import HttpResponse, JsonResponse
from django.urls import path


def add_entry(request, name):
    # Histories also start on empty volumes without a migration.
    if Entry._meta.db_table not in connection.introspection.table_names():
        call_command("migrate", "book")
    with transaction.atomic(), connection.cursor() as cursor:
        earlier = list(Entry.objects.order_by("id").values_list("name", flat=True))
        Entry.objects.create(name=name)
        cursor.execute("SHOW cluster_name")
        (volume,) = cursor.fetchone()
    return JsonResponse({"volume": volume, "earlier": earlier})


urlpatterns = [path("entries/<name>", add_entry), path("health", lambda request: HttpResponse())]
