"""The guestbook's settings, with the database's name from the environment."""

import os

from book.settings import *  # noqa: F403
from book.settings import DATABASES

INSTALLED_APPS = ["book", "history"]
MIDDLEWARE = []
USE_I18N = False
ROOT_URLCONF = "history.views"
DATABASES["default"] |= {"HOST": os.environ["DB_HOST"], "OPTIONS": {"connect_timeout": 5}}
