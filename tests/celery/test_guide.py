"""The guide's code runs as it is printed."""

import pytest

from tests.docs.pages import ROOT, blocks

pytestmark = pytest.mark.slow

PAGE = ROOT / "docs/how-to/celery.md"
REFERENCE = ROOT / "docs/reference/celery.md"
FLASK_APPLICATION = """
import os
from celery import Celery, Task
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
import settings

app = Flask(__name__)
app.config["SQLALCHEMY_DATABASE_URI"] = os.environ["DATABASE_URL"]
db = SQLAlchemy(app)

class FlaskTask(Task):
    def __call__(self, *args, **kwargs):
        with app.app_context():
            return self.run(*args, **kwargs)

celery_app = Celery(app.name, task_cls=FlaskTask)
celery_app.config_from_object(settings, namespace="CELERY")

class Order(db.Model):
    __tablename__ = "orders"
    id = db.Column(db.Integer, primary_key=True)
    has_receipt = db.Column(db.Boolean, default=False)

@celery_app.task(inbox=True, begin=db.session.begin)
def send_receipt(order):
    db.session.get(Order, order).has_receipt = True
"""


def code(language, page=PAGE):
    return [block.text for block in blocks(page) if block.language == language]


def test_the_django_project_of_the_guide(on_redis):
    project = on_redis
    settings, _, task = code("python")
    project.settings(f'INSTALLED_APPS.remove("bothends.django")\n{settings}')
    project.tasks(task)
    migrate, run = (line.split()[1:] for line in code("sh")[0].splitlines())
    project.call(*migrate, "--run-syncdb")
    project.spawn(*run)
    project.worker()
    project.script("with transaction.atomic(): book_payment.delay(17)")
    project.until(lambda: project.effects() == ["payment for 17"])


def test_the_flask_application_of_the_guide(on_redis):
    project = on_redis
    project.write("myapp.py", FLASK_APPLICATION)
    project.write("wsgi.py", code("python")[1])
    variables = {"DATABASE_URL": project.url.replace("postgresql:", "postgresql+psycopg:"), "DJANGO_SETTINGS_MODULE": ""}
    create, run, work = (["-m", *line.split()] for line in code("sh")[1].splitlines())
    project.call(*create, **variables)
    project.sql("create table orders (id serial, has_receipt boolean)")
    project.call("-c", "import wsgi; assert wsgi.app.test_client().post('/orders').json == {'order': 1}", **variables)
    assert project.stored() == ["send_receipt"]
    project.spawn(*run, **variables)
    project.spawn(*work, "--concurrency", "1", **variables)
    project.until(lambda: project.sql("select has_receipt from orders") == [(True,)])


def test_the_sqlalchemy_application_of_the_guide(on_redis):
    project = on_redis
    [module] = code("python", REFERENCE)
    project.write("tasks.py", f"{module}\nimport settings\napp.config_from_object(settings, namespace='CELERY')\n")
    variables = {"DATABASE_URL": project.url.replace("postgresql:", "postgresql+psycopg:"), "DJANGO_SETTINGS_MODULE": ""}
    project.call("-m", "bothends", "schema", "apply", "--app", "tasks", **variables)
    project.sql("create table shipments (id int)")
    project.call("-c", "import tasks; tasks.place(17)", **variables)
    project.spawn("-m", "bothends", "run", "--app", "tasks", **variables)
    project.worker(app="tasks", **variables)
    project.until(lambda: project.sql("select id from shipments") == [(17,)])
