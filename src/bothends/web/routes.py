"""Lists every page and action of the dashboard. The routes, the role that each needs, and the OpenAPI document are derived from
this table."""

import inspect
from collections.abc import Callable
from functools import cache
from typing import Any, Literal, NamedTuple, get_type_hints

import msgspec

from bothends import __version__
from bothends.web import acts, answers, inputs, keys, limits, mutes, sagas, story, timers, views
from bothends.web.backend import DashboardRequestContext


class DashboardRoute(NamedTuple):
    """One endpoint of the dashboard: its path, view function and response format. Viewers and operators may use GET routes, and
    only operators POST routes."""

    method: Literal["GET", "POST"]
    path: str
    work: Callable[[DashboardRequestContext, Any], Any]
    format: Literal["html", "json", "csv", "prometheus"]
    template: str = ""
    answer: Any = dict[str, Any]

    @property
    def takes(self) -> type[inputs.Input]:
        return _takes(self.work)


@cache
def _takes(work: Callable[..., Any]) -> type[inputs.Input]:
    input_class: type[inputs.Input] = list(get_type_hints(work).values())[1]
    return input_class


def _view(path: str, work: Callable[[DashboardRequestContext, Any], Any], template: str, answer: Any) -> list[DashboardRoute]:
    return [
        DashboardRoute("GET", path, work, "html", template),
        DashboardRoute("GET", f"/api{path}", work, "json", answer=answer),
    ]


def _act(path: str, work: Callable[[DashboardRequestContext, Any], acts.OperatorActionResult]) -> list[DashboardRoute]:
    return [
        DashboardRoute("POST", path, work, "html"),
        DashboardRoute("POST", f"/api{path}", work, "json", answer=answers.Done),
    ]


def document(visit: DashboardRequestContext, _: inputs.Input) -> dict[str, Any]:
    """This API as an OpenAPI document."""
    return openapi()


_LETTER = "/dead-letters/{service}/{id}"
ROUTES = [
    DashboardRoute("GET", "/", views.status, "html", "now"),
    DashboardRoute("GET", "/api/status", views.status, "json", answer=answers.Status),
    DashboardRoute("GET", "/api/health", views.health, "json", answer=answers.Health),
    *_act("/mute", mutes.mute),
    *_act("/unmute", mutes.unmute),
    *_view("/causes", views.causes, "causes", answers.Causes),
    *_act("/causes/hold", acts.hold),
    *_act("/causes/release", acts.release),
    *_view("/dead-letters", views.letters, "cause", answers.DeadLetters),
    DashboardRoute("GET", "/api/dead-letters.csv", views.export, "csv"),
    *_view(_LETTER, views.letter, "letter", answers.DeadLetterDetails),
    *_act(f"{_LETTER}/redrive", acts.redrive),
    DashboardRoute("GET", f"{_LETTER}/edit", views.letter, "html", "edit"),
    *_act(f"{_LETTER}/edit", acts.edit),
    *_act("/dead-letters/discard", acts.discard),
    *_view("/redrive", views.redrive_plan, "redrive", answers.RedrivePlan),
    *_act("/jobs", acts.start_job),
    *_view("/jobs/{service}/{id}", views.job, "job", answers.Job),
    *_act("/jobs/{service}/{id}/cancel", acts.cancel_job),
    *_view("/message", story.message, "message", answers.Message),
    *_view("/running", views.running, "running", answers.Running),
    DashboardRoute("GET", "/scheduled", timers.scheduled_form, "html", "scheduled"),
    DashboardRoute("GET", "/api/scheduled", timers.scheduled, "json", answer=answers.ScheduledPage),
    *_view("/scheduled/event", timers.scheduled_event, "scheduled_event", answers.ScheduledDetails),
    *_act("/scheduled/cancel", timers.cancel_scheduled),
    *_act("/scheduled/run", timers.run_scheduled),
    *_view("/sagas", sagas.sagas, "sagas", sagas.Sagas),
    *_view("/sagas/instance", sagas.saga_instance, "saga_instance", sagas.SagaInstance),
    *_view("/keys", keys.keys, "keys", keys.Keys),
    *_act("/keys/retry", keys.retry_keys),
    *_view("/key", views.key, "key", answers.Key),
    *_act("/key/retry", acts.retry_key),
    *_act("/key/skip", acts.skip_key),
    *_view("/key/replace", views.key_body, "edit", answers.KeyBody),
    *_act("/key/replace", acts.replace_key),
    *_view("/consumers", views.consumers, "consumers", answers.Consumers),
    *_view("/consumer", views.consumer, "consumer", answers.ConsumerDetails),
    *_act("/consumer/pause", acts.pause),
    *_act("/consumer/resume", acts.resume),
    *_view("/limits", limits.limits, "limits", limits.Limits),
    *_act("/limits/set", limits.set_limit),
    *_act("/limits/reset", limits.reset_limit),
    *_view("/outbox", views.outbox, "outbox", answers.Outboxes),
    *_act("/outbox/{service}/{id}", acts.repair_outbox),
    *_view("/missing", views.missing, "missing", answers.Missing),
    *_act("/missing/dismiss", acts.dismiss),
    DashboardRoute("GET", "/resend", views.resend_form, "html", "resend"),
    DashboardRoute("GET", "/api/resend", views.resend_plan, "json", answer=answers.ResendPlan),
    *_act("/resend", acts.resend),
    *_view("/audit", views.audit, "audit", answers.Audit),
    *_view("/settings", views.settings, "settings", answers.Settings),
    DashboardRoute("GET", "/metrics", views.metrics, "prometheus"),
    DashboardRoute("GET", "/api", document, "html", "api"),
    DashboardRoute("GET", "/api/openapi.json", document, "json"),
]
_ERRORS = {
    "400": "A value is invalid.",
    "401": "The token is missing or invalid.",
    "403": "A change was requested by a viewer, or from another site.",
    "404": "The requested item does not exist.",
    "409": "The action would break a guarantee, or is too large for one request.",
    "503": "A database or broker did not respond in time.",
}


@cache
def openapi() -> dict[str, Any]:
    routes = [route for route in ROUTES if route.format != "html"]
    (error, *schemas), components = msgspec.json.schema_components(
        [answers.Error, *(route.answer for route in routes)], ref_template="#/components/schemas/{name}"
    )
    paths: dict[str, dict[str, Any]] = {}
    for route, schema in zip(routes, schemas, strict=True):
        paths.setdefault(route.path, {})[route.method.lower()] = _operation(route, schema)
    return {
        "openapi": "3.1.0",
        "info": {"title": "bothends", "version": __version__},
        "security": [{"token": []}],
        "paths": paths,
        "components": {
            "schemas": components,
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
            "responses": {code: {"description": text, "content": _json(error)} for code, text in _ERRORS.items()},
        },
    }


def _operation(route: DashboardRoute, answer: dict[str, Any]) -> dict[str, Any]:
    takes = msgspec.json.schema(route.takes)["$defs"][route.takes.__name__]
    summary, _, description = (inspect.getdoc(route.work) or "").partition("\n\n")
    in_path = [name for name in takes["properties"] if f"{{{name}}}" in route.path]
    text = {"text/csv" if route.format == "csv" else "text/plain": {"schema": {"type": "string"}}}
    operation: dict[str, Any] = {
        "operationId": route.work.__name__,
        "summary": summary,
        "description": description,
        "parameters": [
            {
                "name": name,
                "in": "path" if name in in_path else "query",
                "required": name in takes["required"],
                "schema": schema,
            }
            for name, schema in takes["properties"].items()
            if route.method == "GET" or name in in_path
        ],
        "responses": {
            "200": {"description": "Success.", "content": _json(answer) if route.format == "json" else text},
            **{code: {"$ref": f"#/components/responses/{code}"} for code in _ERRORS},
        },
    }
    if route.method == "POST":
        operation["requestBody"] = {
            "required": True,
            "content": _json(
                takes
                | {
                    "properties": {name: schema for name, schema in takes["properties"].items() if name not in in_path},
                    "required": [name for name in takes["required"] if name not in in_path],
                }
            ),
        }
    return operation


def _json(schema: dict[str, Any]) -> dict[str, Any]:
    return {"application/json": {"schema": schema}}
