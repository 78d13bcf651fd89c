"""The stand-in's HTTP side: the management API in Atom, and ``/$stand-in/PATH`` for tests.

That path returns an entity's counts of requests as JSON; with ``?busy=N`` it throttles the next N requests to send.
"""

import json
import re
from urllib.parse import parse_qsl, unquote
from xml.etree import ElementTree
from xml.sax.saxutils import escape

from serving.servicebus_entities import DEFAULTS, KEY_NAME, Entity, Namespace

_ATOM = 'xmlns="http://www.w3.org/2005/Atom"'
_SPACES = (
    'xmlns="http://schemas.microsoft.com/netservices/2010/10/servicebus/connect" '
    'xmlns:i="http://www.w3.org/2001/XMLSchema-instance"'
)
_COUNTS = 'xmlns="http://schemas.microsoft.com/netservices/2011/06/servicebus"'
_RULE = '<Filter i:type="TrueFilter"><SqlExpression>1=1</SqlExpression></Filter><Action i:type="EmptyRuleAction"/>'
_NAME = re.compile(r"[a-z0-9]([a-z0-9._/-]*[a-z0-9])?")


def _entry(name: str, kind: str, content: str) -> str:
    return (
        f'<entry {_ATOM}><title type="text">{name}</title><content type="application/xml">'
        f"<{kind} {_SPACES}>{content}</{kind}></content></entry>"
    )


def _describe(name: str, entity: Entity) -> str:
    active = sum(map(len, entity.sessions.values()))
    settings = "".join(f"<{key}>{escape(value)}</{key}>" for key, value in entity.settings.items())
    return _entry(
        name,
        f"{entity.kind}Description",
        (
            f"{settings}<CreatedAt>{entity.created}</CreatedAt><MessageCount>{active + entity.dead}</MessageCount>"
            f"<CountDetails><ActiveMessageCount {_COUNTS}>{active}</ActiveMessageCount>"
            f"<DeadLetterMessageCount {_COUNTS}>{entity.dead}</DeadLetterMessageCount></CountDetails>"
        ),
    )


def _feed(entries: list[str], query: dict[str, str]) -> tuple[int, str]:
    skip, top = int(query.get("$skip", 0)), int(query.get("$top", 100))
    more = f'<link rel="next" href="/?$skip={skip + top}&amp;$top={top}"/>' if len(entries) > skip + top else ""
    return (
        200,
        f'<feed {_ATOM}><title>List</title><link rel="self" href="/"/>{more}{"".join(entries[skip : skip + top])}</feed>',
    )


def _error(status: int, detail: str) -> tuple[int, str]:
    return status, f"<Error><Code>{status}</Code><Detail>{detail}</Detail></Error>"


def answer(namespace: Namespace, method: str, target: str, headers: dict[str, str], body: bytes) -> tuple[int, str]:
    path, query = unquote(target.partition("?")[0]).strip("/").lower(), dict(parse_qsl(target.partition("?")[2]))
    if path.startswith("$stand-in"):
        if entity := namespace.find(path.removeprefix("$stand-in/")):
            entity.busy = int(query.get("busy", entity.busy))
        return 200, json.dumps(entity.counts if entity else {})
    if f"skn={KEY_NAME}" not in headers.get("authorization", "").split("&"):
        return _error(401, "InvalidSignature: The token has an invalid signature.")
    if path == "$namespaceinfo":
        return 200, _entry("stand-in", "NamespaceInfo", "<MessagingSKU>Standard</MessagingSKU><Name>stand-in</Name>")
    if path == "$resources/topics":
        return _feed([_describe(name, one) for name, one in namespace.entities.items() if one.kind == "Topic"], query)
    if match := re.fullmatch(r"(.+/subscriptions/[^/]+)/rules(/\$default)?", path):
        if (entity := namespace.find(match[1])) is None:
            return _error(404, "No such subscription")
        entity.has_rule = entity.has_rule and method != "DELETE"
        return _feed([_entry("$Default", "RuleDescription", _RULE)] * entity.has_rule, query)
    name, _, subscription = path.partition("/subscriptions/")
    if subscription and name not in namespace.entities:
        return _error(404, "No such topic")
    among, name = (namespace.entities[name].subscriptions, subscription) if subscription else (namespace.entities, name)
    if method == "PUT":
        if not _NAME.fullmatch(name) or len(name) > (50 if subscription else 260):
            return _error(400, "The name is not valid")
        return _put(among, name, body, update="if-match" in headers)
    if name not in among:
        return _feed([], {}) if method == "GET" and not subscription else _error(404, "No such entity")
    return 200, _describe(name, among.pop(name) if method == "DELETE" else among[name])


def _put(among: dict[str, Entity], name: str, body: bytes, *, update: bool) -> tuple[int, str]:
    if update != (name in among):
        return _error(404, "No such entity") if update else _error(409, "The entity exists already")
    description = next(one for one in ElementTree.fromstring(body).iter() if one.tag.endswith("Description"))
    settings = DEFAULTS | {one.tag.partition("}")[2]: one.text for one in description if one.text and not len(one)}
    settings = {key: value for key, value in settings.items() if key not in ("CreatedAt", "MessageCount")}
    if len(settings.get("UserMetadata", "")) > 1024:
        return _error(400, "UserMetadata has more than 1024 characters")
    if update:
        among[name].settings = settings
    else:
        among[name] = Entity(description.tag.partition("}")[2].removesuffix("Description"), settings)
    return 200 if update else 201, _describe(name, among[name])
