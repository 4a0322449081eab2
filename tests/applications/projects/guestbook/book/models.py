"""The guestbook's tables."""

from django.db import models


class Entry(models.Model):
    name = models.TextField()
    file = models.FileField()
    checksum = models.TextField(default="")


class Tick(models.Model):
    scheduler = models.TextField()
    time = models.DateTimeField(auto_now_add=True)
