from django.db import migrations, models


class Migration(migrations.Migration):
    operations = (
        migrations.CreateModel(
            "Note", [("id", models.BigAutoField(primary_key=True)), ("attachment", models.FileField())]
        ),
        migrations.CreateModel(
            "Report", [("process", models.TextField(primary_key=True)), ("version", models.TextField())]
        ),
    )
