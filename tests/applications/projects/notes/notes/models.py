from django.db import models


class Note(models.Model):
    attachment = models.FileField()


class Report(models.Model):
    """The code and the variable with which a background process has run."""

    process = models.TextField(primary_key=True)
    version = models.TextField()
