"""Connects a service to a Flask application, so that its handlers use ``db.session`` and ``Model.query`` as views do."""

from importlib.util import find_spec

from bothends.errors import MissingExtra

if find_spec("flask_sqlalchemy") is None:
    raise MissingExtra("bothends.flask", "flask")

from bothends.flask.installation import install

__all__ = ["install"]
