"""Declares the parameters of the dashboard's pages and actions, with a limit on each value. Forms, the JSON API and OpenAPI are
all derived from these types."""

from typing import Annotated, Any, Literal
from urllib.parse import parse_qsl

import msgspec
from msgspec import Meta, Struct
from starlette.exceptions import HTTPException
from starlette.requests import Request

from bothends.base.codecs.cloudevents import ATTRIBUTE_MAX
from bothends.engine.repairs.redrive_jobs import JOB_MAX
from bothends.features.lost_events.resend import RATE

REQUEST_MAX = 1_000_000
IDS_MAX = 500
NAMED_MAX = 100
_NO_NUL = r"^[^\x00]*$"

Name = Annotated[str, Meta(min_length=1, max_length=1000, pattern=_NO_NUL)]
Text = Annotated[str, Meta(max_length=1000, pattern=_NO_NUL)]
Number = Annotated[int, Meta(ge=0, le=2**63 - 1)]
Ids = Annotated[list[Number], Meta(max_length=IDS_MAX, description="Dead letter ids.")]
Reason = Annotated[Text, Meta(description="The reason for the action. It is stored in the audit log.")]
Key = Annotated[str, Meta(max_length=10_000, description="Text, or base64:... for bytes that are not text.")]
Limit = Annotated[int, Meta(ge=1, le=IDS_MAX)]
Version = Annotated[Text, Meta(description="The `version` that you last read. If it has changed, nothing is done.")]
Time = Annotated[Name, Meta(description="A time with its zone, or a duration before now such as 2h.")]
DueTime = Annotated[Name, Meta(description="A time with its zone, or a duration from now such as 2h.")]
Body = Annotated[str, Meta(description="The new body. Leave `[redacted N]` unchanged to keep the hidden value.")]


class Input(Struct, forbid_unknown_fields=True):
    pass


class OneConsumer(Input):
    consumer: Name


class Cause(OneConsumer):
    fingerprint: Name


class DeadLetterListQuery(Cause):
    after: Annotated[Name, Meta(description="The `next` value of the previous page.")] | None = None
    limit: Limit = 25


class Selection(Cause):
    ids: Ids = msgspec.field(default_factory=list)


class DashboardListInput(Input):
    consumer: Name | None = None
    limit: Limit = 100


class DashboardItemIdInput(Input):
    service: Name
    id: Number


class Search(Input):
    q: Annotated[str, Meta(min_length=1, max_length=ATTRIBUTE_MAX, pattern=_NO_NUL, description="An event's id, or a key.")]


class OrderingKeyInput(OneConsumer):
    key: Key
    topic: Name | None = None


class AuditLogQueryInput(Input):
    service: Name | None = None
    before: Annotated[Number, Meta(description="The `next` value of the previous page.")] | None = None
    limit: Limit = 200


class ScheduledPage(Input):
    since: DueTime | None = None
    until: DueTime | None = None
    key: Key | None = None
    name: Annotated[Name, Meta(description="An event type, a task name or a timer name.")] | None = None
    after: Annotated[str, Meta(max_length=10_000, description="The `next` value of the previous page.")] | None = None
    limit: Limit = 50


class ScheduledEventIdInput(Input):
    service: Name
    event_id: Annotated[Name, Meta(description="The `id` of the event. Give this, or `timer`, or both.")] | None = None
    timer: Annotated[Name, Meta(description="The name of the timer.")] | None = None
    source: Name | None = None
    version: Version = ""


class ScheduledAct(ScheduledEventIdInput):
    reason: Reason = ""


class ConsumerAct(OneConsumer):
    reason: Reason = ""


class CauseAct(Cause):
    reason: Reason = ""


class Hold(Cause):
    until: Annotated[Name, Meta(description="A date, a time with its zone, or a duration such as 3d.")]
    reason: Reason


class NewJob(Selection, kw_only=True):
    seen: Annotated[Name, Meta(description="The value from `GET /api/redrive`. Newer dead letters are not included.")]
    count: Annotated[int, Meta(ge=1, le=JOB_MAX, description="The maximum number of dead letters to redrive.")]
    rate: Annotated[float, Meta(ge=0.001, le=10_000, description="The maximum number of messages per second.")] | None = None
    stop_after_failures: Annotated[int, Meta(ge=1, le=JOB_MAX)] | None = None
    include_overtaken: Annotated[bool, Meta(description="Also redrive the dead letters that would run out of order.")] = False
    reason: Reason = ""


class NumberedAct(DashboardItemIdInput):
    reason: Reason = ""


class Redrive(NumberedAct):
    version: Version = ""
    effects: Annotated[
        list[Name],
        Meta(
            max_length=100,
            description=("For external calls with an unknown outcome: NAME=not-done, NAME=repeat or NAME=done:JSON."),
        ),
    ] = msgspec.field(default_factory=list)


class Edit(NumberedAct, kw_only=True):
    body: Body
    version: Version = ""
    then: Annotated[Literal["preview", "save", "redrive"], Meta(description="`preview` only returns the diff.")] = "preview"


class Discard(Input):
    service: Name
    ids: Ids = msgspec.field(default_factory=list)
    reason: Reason = ""


class KeyAct(OrderingKeyInput):
    version: Version = ""
    reason: Reason = ""


class Replace(KeyAct, kw_only=True):
    body: Body
    then: Annotated[Literal["preview", "redrive"], Meta(description="`preview` only returns the diff.")] = "preview"


class OutboxAct(NumberedAct, kw_only=True):
    what: Literal["retry", "skip", "discard"]


class Dismiss(ConsumerAct):
    version: Version = ""


class Resend(Input):
    service: Annotated[Name, Meta(description="The publishing service. Required if there are several.")] | None = None
    topic: Name | None = None
    since: Time | None = None
    until: Time | None = None
    keys: Annotated[list[Key], Meta(max_length=NAMED_MAX)] = msgspec.field(default_factory=list)
    event_ids: Annotated[list[Name], Meta(max_length=NAMED_MAX)] = msgspec.field(default_factory=list)
    manifests: Annotated[Name, Meta(description="Manifest numbers for `topic`, such as 5-7,9.")] | None = None
    consumers: Annotated[
        list[Name], Meta(max_length=NAMED_MAX, description="Full consumer names. Other consumers ignore the resent events.")
    ] = msgspec.field(default_factory=list)
    all_consumers: bool = False
    rate: Annotated[float, Meta(ge=1, le=1_000_000, description="The maximum number of messages per second.")] = RATE


class ResendForm(Resend):
    dry_run: bool = False


class ResendAct(Resend, kw_only=True):
    seen: Annotated[Name, Meta(description="The value from `GET /api/resend`. Durations count back from that moment.")]
    reason: Reason = ""


async def values_of(request: Request, *, api: bool) -> dict[str, Any]:
    """Returns a request's parameters: the query string of a GET, the JSON body of an API call, or the fields of a form."""
    if request.method != "POST":
        return _form(request.scope["query_string"])
    wanted = "application/json" if api else "application/x-www-form-urlencoded"
    if request.headers.get("content-type", "").partition(";")[0].strip().lower() != wanted:
        raise HTTPException(415, f"the request has the wrong Content-Type; send {wanted}")
    body = bytearray()
    async for part in request.stream():
        body += part
        if len(body) > REQUEST_MAX:
            raise HTTPException(413, "the request is larger than 1 MB; `bothends dead edit` accepts larger bodies")
    try:
        return msgspec.json.decode(body or b"{}", type=dict[str, Any]) if api else _form(bytes(body))
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise HTTPException(400, f"the request is not a JSON object ({error}); see /api for what to send") from error


def _form(text: bytes) -> dict[str, Any]:
    try:
        pairs = parse_qsl(text.decode(), keep_blank_values=True, errors="strict", max_num_fields=2 * IDS_MAX)
    except ValueError as error:
        raise HTTPException(400, "the form is not UTF-8, or has too many fields; load the page again") from error
    values: dict[str, Any] = {}
    fields = dict(pairs)
    for name, value in pairs:
        if name == "ids":
            values.setdefault(name, []).extend(value.split())
        elif name in ("keys", "event_ids", "consumers"):  # spaces belong to a key or an id
            values.setdefault(name, []).extend(filter(None, value.replace("\r\n", "\n").split("\n")))
        elif name.startswith("effect."):
            result = fields.get(name.replace("effect", "result", 1), "") if value.endswith("=done:") else ""
            values.setdefault("effects", []).extend([value + result] if value else [])
        elif (value or name in ("body", "key")) and not name.startswith("result."):  # an empty field counts as absent
            values[name] = value.replace("\r\n", "\n")
    return values


def checked[I: Struct](values: dict[str, Any], kind: type[I]) -> I:
    try:
        return msgspec.convert(values, kind, strict=False)
    except msgspec.ValidationError as error:
        raise HTTPException(400, f"{str(error)[:300].replace('$.', '')}; correct that value") from error
