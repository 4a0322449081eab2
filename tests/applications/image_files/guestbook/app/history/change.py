"""A migration that takes as long as the environment says, and then adds a column or fails."""

import os

from django.db import migrations

VERSION = __name__.rpartition(".")[2]
TYPE = "no_such_type" if os.environ["MIGRATION_FAILS"] == "1" else "text"


class Migration(migrations.Migration):
    dependencies = (("book", "0001_initial"),)
    operations = (
        migrations.RunSQL(f"SELECT pg_sleep({os.environ['MIGRATION_SECONDS']})"),
        migrations.RunSQL(f"ALTER TABLE book_tick ADD COLUMN {VERSION} {TYPE}"),
    )
