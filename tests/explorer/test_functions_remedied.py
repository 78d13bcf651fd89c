"""The remedies for Django and SQLAlchemy are chosen by a real check, put into the code as printed, and end the finding."""

import re

import pytest

from tests.explorer.test_functions import SETTINGS

MODELS = {
    "django": """
        from django.core.mail import send_mail
        from django.db import models, transaction
        class Order(models.Model):
            cents = models.IntegerField()
            class Meta: app_label, db_table = "shop", "orders"
        class Handled(models.Model):
            class Meta: app_label, db_table = "shop", "unsent"
    """,
    "sqlalchemy": """
        import os
        from sqlalchemy import create_engine
        from sqlalchemy.exc import IntegrityError
        from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
        engine = create_engine(os.environ["DATABASE_URL"].replace("postgresql:", "postgresql+psycopg:"))
        class Base(DeclarativeBase): ...
        class Order(Base):
            __tablename__ = "orders"
            id: Mapped[int] = mapped_column(primary_key=True)
            cents: Mapped[int]
        class Handled(Base):
            __tablename__ = "unsent"
            id: Mapped[int] = mapped_column(primary_key=True)
    """,
}
ADDS = {
    "django": """
        from models import *
        def add(id):
            with transaction.atomic():
                is_new = True  # mark
                pass  # lock
                if is_new:
                    order = Order.objects.get(id=7)
                    order.cents += id
                    order.save()
    """,
    "sqlalchemy": """
        from models import *
        def add(id):
            with Session(engine) as session:
                try:
                    is_new = True  # mark
                except IntegrityError:
                    return
                pass  # lock
                session.get(Order, 7).cents += id
                session.commit()
    """,
}
MARKED_MAIL = """
    from models import *
    def f(id=7):
        with transaction.atomic():
            is_new = True  # mark
            if is_new:
                Order.objects.filter(id=id).update(cents=0)  # stands for the mail's row
    def send():
        for order in Order.objects.filter(cents=0):
            send_mail(str(order.id), "", None, ["a@b.test"])
            Order.objects.filter(id=order.id).update(cents=1)
"""
TWO_CALLS = ("app:add", "--call", "1", "--call", "2")


def set_up(folder, orm, settings=""):
    folder.write("models.py", MODELS[orm])
    if orm == "django":
        folder.write("settings.py", f"{SETTINGS}    {settings}\n")
        folder.write("manage.py", 'import os; os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")')


def printed(folder, cause):
    """Returns the last code in the remedy."""
    (remedy,) = {finding["remedy"] for finding in folder.report["findings"] if finding["cause"] == cause}
    return re.findall("`([^`]+)`", remedy)[-1]


@pytest.mark.parametrize("orm", MODELS)
def test_a_mark_and_a_lock_on_postgresql(server, orm):
    set_up(server, orm)
    server.write("app.py", ADDS[orm])
    assert server.check(*TWO_CALLS) == ["no_mark", "race"]
    lock = re.sub(r"(?<=[= ])id(?=[,)])", "7", printed(server, "race"))
    server.write("app.py", ADDS[orm], {"is_new = True  # mark": printed(server, "no_mark"), "pass  # lock": lock})
    assert server.check(*TWO_CALLS) == []


def test_a_lock_of_sqlalchemy_on_sqlite(lite):
    set_up(lite, "sqlalchemy")
    lite.write("app.py", ADDS["sqlalchemy"])
    assert lite.check(*TWO_CALLS) == ["no_mark", "race"]
    lite.write("app.py", ADDS["sqlalchemy"], {"pass  # lock": printed(lite, "race")})
    assert lite.check(*TWO_CALLS) == ["no_mark"]


def test_a_lock_of_django_on_sqlite(lite):
    set_up(lite, "django")
    lite.write("app.py", ADDS["django"], {"with transaction.atomic():": "if True:"})
    assert lite.check(*TWO_CALLS) == ["no_mark", "race"]
    set_up(lite, "django", f"DATABASES['default'] |= {{{printed(lite, 'race')}}}")
    lite.write("app.py", ADDS["django"])
    assert lite.check(*TWO_CALLS) == ["no_mark"]


def test_a_mail_gets_no_header_and_djangos_log_is_in_no_story(lite):
    set_up(lite, "django", "DEBUG = True")
    lite.write("app.py", "from models import *\ndef f(): send_mail(str(Order.objects.get(id=7).cents), '', None, ['a@b.test'])")
    assert lite.check("app:f") == ["call_without_key"]
    assert "QUOTE" not in str(lite.report)
    assert "Idempotency-Key" not in str(lite.report["recommendations"])
    lite.write("app.py", MARKED_MAIL, {"is_new = True  # mark": printed(lite, "call_without_key")})
    assert lite.check("app:f", "--then=app:send") == []
