import os

from django.conf import settings
from django.http import HttpResponse, JsonResponse
from django.urls import path

from notes.models import Note, Report


def index(request):
    if request.method == "POST":
        note = Note.objects.create(attachment=request.FILES["attachment"])
        for name in (note.attachment.path, settings.MEDIA_ROOT):
            os.fsync(descriptor := os.open(name, os.O_RDONLY))
            os.close(descriptor)
    elif request.method == "DELETE":
        Report.objects.all().delete()
    versions = {"web": settings.VERSION, **dict(Report.objects.values_list("process", "version"))}
    return JsonResponse(
        {"versions": versions, "notes": [read(each.attachment) for each in Note.objects.order_by("id")]}
    )


def read(file):
    return file.read().decode() if file.storage.exists(file.name) else f"{file.name} is lost"


urlpatterns = [path("", index), path("up", lambda request: HttpResponse("up"))]
