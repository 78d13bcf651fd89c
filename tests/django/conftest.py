from contextlib import closing

import pytest

from tests.django.project import Project


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))])
def project(request, tmp_path):
    """A project on each kind of database, without tables."""
    with closing(Project(tmp_path, request.getfixturevalue("pg_database") if request.param == "postgresql" else None)) as made:
        yield made


@pytest.fixture
def on_sqlite(tmp_path):
    with closing(Project(tmp_path)) as made:
        yield made


@pytest.fixture
def on_postgresql(tmp_path, pg_database):
    with closing(Project(tmp_path, pg_database)) as made:
        yield made
