"""The shop with a Celery application."""

import os

from celery import Celery
from sqlalchemy import NullPool, create_engine
from sqlalchemy.orm import sessionmaker

from bothends.celery import install
from tests.network.shop import shop, take_effect

# The application's own connections need their own TCP options.
_OPTIONS = {"connect_timeout": 5, "keepalives_idle": 5, "keepalives_interval": 1, "tcp_user_timeout": 10_000}
_URL = os.environ["BOTHENDS_DATABASE_URL"].replace("postgresql:", "postgresql+psycopg:")
Session = sessionmaker(create_engine(_URL, poolclass=NullPool, connect_args=_OPTIONS))

app = Celery("shop", broker=os.environ["SHOP_CELERY_BROKER"])
app.conf.update(task_ignore_result=True, worker_enable_remote_control=False)
install(app, shop)


@app.task(inbox=True, bind=True, begin=Session.begin)
def ship(self, number: int, held: bool) -> None:
    take_effect(self.tx.connection().exec_driver_sql, number, held)
