"""Draws records of our own formats in which a few fields have odd values."""

import json

from bothends.base.codecs import manifests, requests, resent
from bothends.brokers.contract import Outgoing

_NUMBERS = [0, -1, 1, 2**31 - 1, 2**31, 10**18 - 1, 10**18, 2**62, 2**63 - 1, 2**63, 10**400, 0.5, True]
_SECONDS = [0, 1e-300, 1, 10**11, 10**11 - 1, 10**11 + 1, 253_402_300_799, -62_135_596_800, 1e308, float("nan"), float("inf")]
TIMES = ["0001-01-01T00:00:00+23:59", "9999-12-31T23:59:59.999999-23:59", "0001-01-01", "9999-12-31T23:59:60Z", "NaN", "1e400"]
_DIGITS = ["0", "-1", "999999999", "2147483648", "9" * 5_000, "0" * 11 + "1" * 5_000, "²", "٣", "1.5"]
_DEEP = "deeply nested"
TIMESTAMPS_MS = [-(2**63), -2, 0, 1, 253_402_300_799_999, 10**15, 2**63 - 1]


def noise(random, chars, first=0x21, last=0x7E):
    """Returns a text that no database can compress."""
    return "".join(map(chr, random.choices(range(first, last + 1), k=chars)))


def widest(random, chars):
    return noise(random, chars, 0x20000, 0x2A6DF)


def text(random):
    short = ["", " ", "a\0b", "\ud800", "\x1b[2J", "a\nb", "\x7f100;", "%_\\", "'\"`{s}:x", "-x", "\u202e", "base64:!"]
    if random.random() < 0.4:
        return random.choice(short)
    if random.random() < 0.5:
        return widest(random, random.choice([64, 128, 255, 256, 1_024]))
    return noise(random, random.choice([255, 512, 1_000, 1_024, 1_025, 6_000]))


def _any(random):
    return random.choice([None, [], {}, _DEEP, text(random), random.choice(_NUMBERS), random.choice(_SECONDS)])


def _changed(random, fields, kinds):
    """Gives up to three fields an odd value of their kind, or seldom of any kind."""
    names = random.sample(sorted(kinds), random.randint(1, min(3, len(kinds))))
    return fields | {name: (_any if random.random() < 0.1 else kinds[name])(random) for name in names}


def _json(value):
    return json.dumps(value).replace(f'"{_DEEP}"', "[" * 5_000 + "]" * 5_000).encode()


def _raw(value):
    return value.encode(errors="surrogatepass") if isinstance(value, str) and value != _DEEP else _json(value)


def _one_of(values):
    return lambda random: random.choice(values)


def _texts(random):
    return [text(random) for _ in range(random.randint(1, 3))]


def manifest(topic, now_s, /, **fields):
    plain = {"source": "other", "topic": topic, "outbox": "o", "epoch": "e", "number": 1, "pages": []}
    body = plain | dict.fromkeys(("began", "until", "sent"), now_s) | fields
    return Outgoing(manifests.topic_for(topic), b"one partition", _json(body), [])


def odd_manifest(random, topic, now_s, n):
    def pages(random):
        at = random.choice([now_s, random.choice(_SECONDS)])
        return [[at, {"order.placed": _texts(random), text(random): _texts(random)}]]

    plain = {"outbox": f"o{n % 7}", "number": n // 7 + 1, "pages": [[now_s, {"order.placed": [f"lost {n}"]}]]}
    kinds = {
        **dict.fromkeys(("source", "outbox", "epoch", "later field"), text),
        **dict.fromkeys(("began", "until", "sent", "whole"), _one_of(_SECONDS)),
        **dict.fromkeys(("last", "again"), lambda _: True),
        "number": _one_of(_NUMBERS),
    }
    fields = _changed(random, plain, kinds) | ({"pages": pages(random)} if random.random() < 0.4 else {})
    return manifest(topic, now_s + n / 1000, **fields)


def _record(topic, fields):
    key, body = fields.pop("key"), fields.pop("body")
    return Outgoing(
        topic, None if key is None else _raw(key), _json(body), [(name, _raw(value)) for name, value in fields.items()]
    )


_ENVELOPE = {
    **dict.fromkeys(("ce_id", "ce_source", "ce_type", "ce_subject", "ce_correlationid", "ce_traceparent", "key"), text),
    "content-type": _one_of(["application/cloudevents+json", "a\0"]),
    "ce_time": _one_of(TIMES),
    "ce_dataversion": _one_of(_DIGITS),
}


def _envelope(n, type_, body):
    return {
        "ce_specversion": "1.0",
        "ce_id": f"{type_} {n}",
        "ce_source": "other",
        "ce_type": type_,
        "key": f"k{n}",
        "body": body,
    }


def odd_event(random, topic, n):
    """One with ``sequence=``, whose handler fails for every third."""
    body = _changed(random, {"key": f"k{n}", "number": 1, "fails": n % 3 == 0}, {"key": text, "number": _one_of(_NUMBERS)})
    return _record(topic, _changed(random, _envelope(n, "order.counted", body if n % 2 else body | {"number": 1}), _ENVELOPE))


def odd_copy(random, topic, now_s, n):
    kinds = {
        "resend": text,
        **dict.fromkeys(("first", "sent"), _one_of(_SECONDS)),
        **dict.fromkeys(("to", "later"), _texts),
        **dict.fromkeys(("place", "probes", "probe", "after"), _one_of(_NUMBERS)),
        "places": lambda random: random.sample(_NUMBERS, 2),
    }
    said = _changed(random, {"resend": "r", "first": now_s, "sent": now_s, "probe": n % 2}, kinds)
    fields = _envelope(n, "order.placed", {"key": "k", "name": "n"}) | {random.choice(resent.NAMES): said}
    return _record(topic, fields | {"key": text(random)})


def odd_request(random, topic, replies, n):
    kinds = {
        **dict.fromkeys((requests.REQUEST_ID, "ce_id", "ce_source", "ce_correlationid", "ce_traceparent"), text),
        requests.REPLY_TO: lambda random: random.choice(["", "queue:"]) + text(random) + ".replies",
        requests.DEADLINE: _one_of(TIMES),
        requests.WAITING: _texts,
    }
    return _record(topic, _changed(random, _envelope(n, "order.asked", {"key": "k"}) | {requests.REPLY_TO: replies}, kinds))


def odd_reply(random, replies, request):
    kinds = {"ce_type": text, "ce_dataversion": _one_of(_DIGITS), "body": _any, "ce_time": _one_of(TIMES)}
    return _record(replies, _changed(random, _envelope(0, requests.FAILED, {}) | {requests.REQUEST_ID: request}, kinds))


def odd_foreign(random, topic, n):
    kinds = {
        **dict.fromkeys(("id", "source", "key"), text),
        "time": _one_of([*_SECONDS, *_NUMBERS, *TIMES]),
        "version": _one_of([*_DIGITS, *_NUMBERS]),
        "data": _any,
    }
    body = {"id": f"foreign {n}", "source": "other", "key": f"k{n}", "data": {"key": "k", "name": "n"}}
    return Outgoing(topic, None, _json(_changed(random, body, kinds)), [])
