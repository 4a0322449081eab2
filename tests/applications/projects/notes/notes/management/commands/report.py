import time

from django.conf import settings
from django.core.management import BaseCommand
from notes.models import Report


class Command(BaseCommand):
    def add_arguments(self, parser):
        parser.add_argument("process", choices=["worker", "cron"])

    def handle(self, process, **options):
        while True:
            Report.objects.update_or_create(process=process, defaults={"version": settings.VERSION})
            if process == "cron":
                return
            time.sleep(2)
