"""Uses an application's SQLAlchemy engine as the service's database: reads its URL, and creates the tables through it."""

from typing import Any
from urllib.parse import quote, urlencode

from sqlalchemy import URL

from bothends.stores.caller_transaction import SqlalchemyExecutor
from bothends.stores.steps import Sql, SqlResult


def format_url(url: URL) -> str:
    """Returns an engine's URL as a database URL. SQLAlchemy's own rendering escapes a file's path, and writes spaces in ways
    that libpq does not read."""
    if url.get_backend_name() == "sqlite":
        path = url.database or ""
        return f"sqlite:///{path.removeprefix('file:') if url.query.get('uri') else path}"
    without_query = url.set(query={}).render_as_string(hide_password=False).replace(" ", "%20")
    return f"{without_query}?{urlencode(url.query, doseq=True, quote_via=quote)}".removesuffix("?")


class SqlalchemySchemaExecutor(SqlalchemyExecutor):
    """Executes the statements that create the tables, in one transaction."""

    def execute(self, statement: Sql, /) -> SqlResult:
        connection = self._connection
        if statement.rows:
            return super().execute(statement)
        driver: Any = connection.connection.driver_connection
        if connection.dialect.name == "sqlite" and not driver.in_transaction:  # sqlite3 begins no transaction for CREATE
            connection.exec_driver_sql("begin immediate")
        connection.exec_driver_sql(statement.text, execution_options={"no_parameters": True})
        return SqlResult([], -1)
