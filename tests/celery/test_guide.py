"""The guide's code runs as it is printed."""

from tests.docs.pages import ROOT, blocks

PAGE = ROOT / "docs/how-to/celery.md"
REFERENCE = ROOT / "docs/reference/celery.md"


def code(language, page=PAGE):
    return [block.text for block in blocks(page) if block.language == language]


def test_the_guide_is_short():
    assert len(PAGE.read_text().split()) <= 800


def test_the_django_project_of_the_guide(on_redis):
    project = on_redis
    settings, task = code("python")
    project.settings(f'INSTALLED_APPS.remove("bothends.django")\n{settings}')
    project.tasks(task)
    migrate, run = (line.split()[1:] for line in code("sh")[0].splitlines())
    project.call(*migrate, "--run-syncdb")
    project.spawn(*run)
    project.worker()
    project.script("with transaction.atomic(): book_payment.delay(17)")
    project.until(lambda: project.effects() == ["payment for 17"])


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
