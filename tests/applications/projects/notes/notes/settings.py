import os
from pathlib import Path

import dj_database_url

BASE_DIR = Path(__file__).resolve().parent.parent
SECRET_KEY = os.environ["SECRET_KEY"]
ALLOWED_HOSTS = [".example.com"]
INSTALLED_APPS = ["notes"]
# Django checks ALLOWED_HOSTS in this middleware.
MIDDLEWARE = ["django.middleware.common.CommonMiddleware"]
TIME_ZONE = "UTC"
ROOT_URLCONF = "notes.urls"
DATABASES = {"default": dj_database_url.config()}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
MEDIA_ROOT = BASE_DIR / "uploads"
VERSION = f"{(BASE_DIR / 'release').read_text()} {os.environ['GREETING']}"
