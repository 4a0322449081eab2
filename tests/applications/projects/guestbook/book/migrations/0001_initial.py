"""Creates the tables."""

from django.db import migrations, models


class Migration(migrations.Migration):
    operations = (
        migrations.CreateModel(
            "Entry",
            [
                ("id", models.BigAutoField(primary_key=True)),
                ("name", models.TextField()),
                ("file", models.FileField()),
                ("checksum", models.TextField(default="")),
            ],
        ),
        migrations.CreateModel(
            "Tick",
            [
                ("id", models.BigAutoField(primary_key=True)),
                ("scheduler", models.TextField()),
                ("time", models.DateTimeField(auto_now_add=True)),
            ],
        ),
    )
