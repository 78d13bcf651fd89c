"""The application of a plan. Events, requests and a saga's steps all go to one consumer, whose handlers call the provider."""

import inspect
from dataclasses import make_dataclass
from datetime import timedelta

from bothends import Limit, Retry, Service, StepFailed, TimedOut, command, event
from tests.histories.features.plans import WINDOW_S

DATABASE = "sqlite:///:memory:shop"
BROKER = "memory://features"
ROWS = "rows (label text, word text)"
"""The table in which handlers write their effects, and the other functions what they were told."""
GAP_PATIENCE_S = 20
_ASK_S = 4
_FIELDS = [("label", str), ("tenant", str), ("key", str), ("version", int)]


def options_of(plan):
    """Returns ``retry`` and ``limit``, for consumers and tasks alike. With two attempts, one failure must be survived."""
    has_option = "by" in inspect.signature(Retry).parameters  # so that the search also runs on release 0.3.0
    by = {"by": "tenant"} if "retry_by" in plan and has_option else {}
    limits = [Limit(by or "all", rate=f"{runs}/{WINDOW_S}s", by=by) for by, runs in plan.rates.items()]
    return {"retry": Retry(attempts=2, then="hold" if "hold" in plan else "pass", **by), "limit": limits}


def declare(module, plan, ledger):
    """Fills ``module`` with the service ``shop`` and its events, each under the name of its kind of message."""
    module.shop = Service(
        "shop", database=DATABASE, broker=BROKER, relay_source="poll", replies="shop.replies" if "ask" in plan else None
    )
    sequence = "version" if "sequence" in plan else None
    module.event = module.timer = event("job", key="key", topic="jobs", sequence=sequence)(make_dataclass("Job", _FIELDS))
    work = module.shop.consumer("work", gap_patience=timedelta(seconds=GAP_PATIENCE_S), **options_of(plan))
    if "batch" in plan:
        work.handle(module.event, batch=True)(_batch_handler(ledger))
    else:
        work.handle(module.event, effects=plan.has_effects)(_handler(plan, ledger))
    module.done = event("done")(make_dataclass("Done", []))
    for kind in ["request"] * ("ask" in plan) + ["step", "undo"] * ("saga" in plan):
        declared = command(kind, key="key", receiver="shop", topic="commands")(make_dataclass(kind.title(), _FIELDS))
        setattr(module, kind, declared)
        work.handle(declared, effects=plan.has_effects)(_handler(plan, ledger, None if kind == "undo" else module.done))
    if "ask" in plan:
        _declare_orders(module, plan)
    if "saga" in plan:
        _declare_saga(module, plan)


def _write(ctx, label, word="effect"):
    ctx.connection.execute("insert into rows values (?, ?)", (label, word))


def _handler(plan, ledger, reply=None):
    def handle(job, ctx):
        if ledger.avoids_call(job.label):
            return
        if plan.has_effects:
            ctx.once("call", lambda key: ledger.call_provider(job.label, key=key) or key, result=str, if_unknown="repeat")
            ctx.begin()
        else:
            ledger.call_provider(job.label)
        _write(ctx, job.label)
        if reply:
            ctx.reply(reply())

    return handle


def _batch_handler(ledger):
    def handle(jobs, ctx):
        ledger.call_provider(*(job.label for job in jobs))
        for job in jobs:
            _write(ctx, job.label)

    return handle


def _consequence(module, kind, cause):
    return getattr(module, kind)(f"{cause.label}-{kind}", cause.tenant, cause.key, 1)


def _declare_orders(module, plan):
    module.order = event("order", key="key", topic="orders")(make_dataclass("Order", _FIELDS))
    orders = module.shop.consumer("orders", retry=Retry(attempts=2))

    @orders.handle(module.order, effects=True)
    def pay(order, ctx):
        request = _consequence(module, "request", order)
        module.shop.ask(request, reply=module.done, timeout_s=_ASK_S, id=request.label, expires=plan.asks_expire)
        ctx.begin()
        _write(ctx, order.label)

    @orders.on_dead(module.order)
    def reject(order, ctx):
        _write(ctx, order.label, "rejected")


def _declare_saga(module, plan):
    module.start = event("start", key="key", topic="starts")(make_dataclass("Start", _FIELDS))
    module.end = event("end", key="key", topic="ends")(make_dataclass("End", [("key", str), ("word", str)]))
    saga = module.shop.saga("checkout", state=make_dataclass("State", []), key="key")
    saga.step(module.step, done=module.done)

    @saga.starts(module.start)
    def started(start, s):
        step, undo = (_consequence(module, kind, start) for kind in ("step", "undo"))
        s.send(step, undo=undo, within=timedelta(seconds=plan.step_s))

    saga.on(module.done)(lambda done, s: s.finish(module.end(s.key, "finished")))
    saga.on(TimedOut, StepFailed)(lambda cause, s: s.abort(module.end(s.key, type(cause).__name__)))
    module.shop.consumer("ends").handle(module.end)(lambda end, ctx: _write(ctx, end.key, end.word))
