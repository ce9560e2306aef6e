"""Creates the table of the outbox."""

from django.db import migrations, models


class Migration(migrations.Migration):  # type: ignore[misc]  # Django ships no types
    initial = True
    operations = (
        migrations.CreateModel(
            name="PendingTask",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("result_id", models.CharField(max_length=64, unique=True)),
                ("backend", models.TextField()),
                ("task_path", models.TextField()),
                ("payload", models.TextField()),
                ("niceness", models.SmallIntegerField(default=0)),
                ("due", models.BigIntegerField(default=0)),
                ("claim", models.BigIntegerField(default=0)),
                ("failures", models.IntegerField(default=0)),
                ("problem", models.TextField(default="")),
            ],
            options={
                "default_permissions": (),
                "indexes": [models.Index(fields=["due", "niceness", "id"], name="orbit_lite_pendingtask_next")],
            },
        ),
    )
