# Runs the relay and the worker of examples/django_shop. Its README has the commands.
FROM python:3.15-slim
WORKDIR /build
COPY pyproject.toml README.md LICENSE ./
COPY src ./src
# hadolint ignore=DL3013
RUN pip install --no-cache-dir ".[django,postgresql]"

WORKDIR /app
COPY examples/django_shop ./
USER 10001
# Without a shell, so that the process receives SIGTERM and finishes the handlers that have begun.
CMD ["python", "manage.py", "bothends", "run"]
