"""The pages and their URLs."""

from django.conf import settings
from django.http import JsonResponse
from django.middleware.csrf import get_token
from django.urls import path
from django.views.static import serve

from book.models import Entry, Tick
from book.tasks import compute_checksums


def home(request):
    return JsonResponse({"token": get_token(request), "ticks": list(Tick.objects.order_by("id").values())})


def entries(request):
    if request.method == "POST":
        entry = Entry.objects.create(name=request.POST["name"], file=request.FILES["file"])
        compute_checksums.delay()
        return JsonResponse({"id": entry.id}, status=201)
    rows = [
        {"name": entry.name, "url": request.build_absolute_uri(entry.file.url), "checksum": entry.checksum}
        for entry in Entry.objects.all()
    ]
    return JsonResponse({"entries": rows})


urlpatterns = [
    path("", home),
    path("entries", entries),
    path("media/<path:path>", serve, {"document_root": settings.MEDIA_ROOT}),
]
