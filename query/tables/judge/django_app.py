"""A Django application with the contrib apps and one model. It prints its results for the database at a URL."""

import sys
from datetime import UTC, datetime
from decimal import Decimal
from urllib.parse import urlsplit
from uuid import UUID

import django
from django.conf import settings
from django.core.management import call_command
from django.core.management.color import no_style
from django.db import IntegrityError, connection, models, transaction
from django.db.models import Count, F, Sum

url = urlsplit(sys.argv[1])
database = {"NAME": url.path[1:], "USER": url.username, "HOST": url.hostname, "PORT": url.port}
settings.configure(
    TIME_ZONE="UTC",
    INSTALLED_APPS=[f"django.contrib.{it}" for it in ("contenttypes", "auth", "sessions", "sites")],
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **database}},
)
django.setup()

from django.contrib.auth.models import Group, Permission, User  # noqa: E402


class Note(models.Model):
    owner = models.ForeignKey(User, models.CASCADE)
    token = models.UUIDField(unique=True)
    price = models.DecimalField(max_digits=8, decimal_places=2)
    written = models.DateTimeField()
    data = models.JSONField(null=True)

    class Meta:
        app_label = "auth"


def note(owner: User, number: int, data: object) -> Note:
    written = datetime(2024, number, 1, tzinfo=UTC)
    return Note(owner=owner, token=UUID(int=number), price=Decimal(number) / 4, written=written, data=data)


call_command("migrate", verbosity=0)
print(Permission.objects.count(), connection.introspection.table_names())
with connection.schema_editor() as editor:
    editor.create_model(Note)
ann, bob = User.objects.bulk_create([User(username="ann"), User(username="bob")])
ann.groups.add(Group.objects.get_or_create(name="staff")[0])
documents = [{"n": 10, "tags": ["a", 'b"']}, {"n": 9.0, "size": {"width": 2}}, None]
notes = Note.objects.bulk_create(note(ann, number, data) for number, data in enumerate(documents, 1))
print(list(Note.objects.order_by("data__n", "id").values()))
for name, value in {
    "data": {"size": {"width": 2}, "n": 9},
    "data__n__gt": 9,
    "data__size__width": 2,
    "data__contains": {"tags": ["a"]},
    "data__has_key": "size",
    "data__has_any_keys": ["tags", "other"],
    "token__in": [UUID(int=3)],
    "written__month": 2,
}.items():
    print(name, [it.pk for it in Note.objects.filter(**{name: value})])
totals = User.objects.annotate(notes=Count("note"), total=Sum("note__price")).order_by("username")
print([(it.username, it.notes, it.total) for it in totals])
notes[0].owner, notes[0].data = bob, [1]
print(Note.objects.bulk_update(notes, ["owner", "data"]), Note.objects.update(price=F("price") * 2))
try:
    with transaction.atomic():
        Note.objects.update(owner_id=-1)
        connection.check_constraints()
except IntegrityError as error:
    print(type(error.__cause__).__name__)
with connection.cursor() as cursor:
    for statement in connection.ops.sequence_reset_sql(no_style(), [Note]):
        cursor.execute(statement)
    for table in ("auth_note", "auth_user_groups"):
        print(sorted(connection.introspection.get_constraints(cursor, table).items()))
note(bob, 4, {}).save()
print(ann.delete(), list(Note.objects.order_by("id").values_list("id", "price", "data")))
with connection.schema_editor() as editor:
    editor.delete_model(Note)
call_command("flush", interactive=False)
for app in ("contenttypes", "sessions", "sites"):
    call_command("migrate", app, "zero", verbosity=0)
print(connection.introspection.table_names())
