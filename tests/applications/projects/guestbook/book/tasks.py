"""The Celery tasks and their schedule."""

import hashlib
import socket

from celery import Celery
from django.apps import apps

app = Celery("book", broker="redis://redis")
app.conf.beat_schedule = {"tick": {"task": "book.tasks.tick", "schedule": 2, "args": [socket.gethostname()]}}


@app.task
def compute_checksums():
    for entry in apps.get_model("book.Entry").objects.filter(checksum=""):
        with entry.file.open() as file:
            entry.checksum = hashlib.sha256(file.read()).hexdigest()
        entry.save()


@app.task
def tick(scheduler):
    apps.get_model("book.Tick").objects.create(scheduler=scheduler)
