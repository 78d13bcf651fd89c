"""Draws what a history declares, sends and suffers. A plan is plain data, and knows nothing of the product."""

from collections import Counter
from dataclasses import dataclass, field
from random import Random

TENANTS = "abc"
TRAFFIC_S = 60
WINDOW_S = 30
"""That of all rates. In a shorter one, a run that is a tick late would have to take a new slot."""
WORK, TASKS, ORDERS, SAGA = "shop.work", "site.tasks.default", "shop.orders", "shop.checkout"
_CONSUMER_OF = {"task": TASKS, "order": ORDERS, "start": SAGA}
_SIDE = 5
"""A prime whose square is at least the number of features, less one."""
ROUND = _SIDE * (_SIDE + 1)
"""Each round of so many seeds has every pair of features."""
_COMMON = {"outage": 0.35, "limit_by": 0.2, "limit": 0.15, "flood": 0.2}
"""The chance that a feature joins a history anyway. These make messages wait, which is where the others meet."""


@dataclass
class Message:
    label: str
    kind: str
    """``event``, ``timer``, ``task``, ``order`` (whose handler asks), or ``start`` (of a saga). The product itself sends the
    kinds ``request``, ``step`` and ``undo``."""
    tenant: str
    key: str
    at_s: int | None
    delay_s: int = 0
    version: int = 1
    priority: int = 0
    equals: str | None = None
    """The label of the task call that this one repeats, with the same arguments."""
    trait: str | None = None
    """``broken`` fails until it is repaired, and ``flaky`` fails once. The calls of ``cancelled`` and ``rejected``
    take effect and time out. Their retries do not reach the call: they return, or fail for good."""

    @property
    def times_out(self):
        return self.trait in ("cancelled", "rejected")

    @property
    def consumer(self):
        return _CONSUMER_OF.get(self.kind, WORK)


@dataclass
class Plan:
    seed: int
    features: tuple[str, ...]
    not_sent_share: float
    """Of the calls that find the provider down, the share of which handlers can say that they were not sent."""
    messages: list[Message] = field(default_factory=list)
    acts: list[tuple] = field(default_factory=list)
    """Each has its second, the name of a function of ``acts.py``, and its arguments."""
    downs: list[tuple[int, int, str]] = field(default_factory=list)
    """From when until when the provider is down, and for which tenants."""
    rates: dict[str | None, int] = field(default_factory=dict)
    """By the ``by`` of each limit: its runs in ``WINDOW_S``."""
    step_s: int = 0
    asks_expire: bool = False

    def __contains__(self, feature):
        return feature in self.features

    @property
    def has_tasks(self):
        return any(feature in self for feature in ("priorities", "cancel", "unique"))

    @property
    def has_effects(self):
        return "effects" in self or "timeouts" in self

    @property
    def kinds(self):
        return ["event", "task"] if self.has_tasks else ["event"]

    @property
    def names_tenant(self):
        return "retry_by" in self or "limit_by" in self

    def add(self, origin, kind, tenant, at_s, *, key=None, **options):
        label = f"{origin}-{kind}-{sum(one.label.startswith(f'{origin}-{kind}-') for one in self.messages)}"
        self.messages.append(message := Message(label, kind, tenant, key or label, at_s, **options))
        return message

    def add_consequence(self, cause, kind):
        self.messages.append(Message(f"{cause.label}-{kind}", kind, cause.tenant, cause.key, None))


FEATURES = {}
"""By name, the function that adds a feature to a plan, in the order in which they are applied."""


def feature(function):
    FEATURES[function.__name__] = function
    return function


def features_of(seed):
    """Lays the features out in a square, anew for each round. A seed takes one line of that square, and any two places are on
    exactly one line, since the square's side is a prime. The last feature has no place. It joins the five lines of one
    direction, which cover the square."""
    round_, line = divmod(seed, ROUND)
    *placed, last = FEATURES
    square = Random(round_).sample([*placed, *[None] * (_SIDE**2 - len(placed))], _SIDE**2)
    slope, shift = divmod(line, _SIDE)
    places = [(shift, n) if slope == _SIDE else (n, (slope * n + shift) % _SIDE) for n in range(_SIDE)]
    dice = Random(f"{seed} common")
    chosen = {square[x * _SIDE + y] for x, y in places} | {name for name, chance in _COMMON.items() if dice.random() < chance}
    return tuple(name for name in FEATURES if name in chosen or (name == last and slope == 0))


def draw_plan(seed, features):
    """Each feature has its own dice, so a plan with fewer features keeps the details of the others."""
    plan = Plan(seed, tuple(features), not_sent_share=Random(f"{seed} not sent").choice([0, 0.7, 1, 1]))
    for kind in plan.kinds:
        dice, versions = Random(f"{seed} {kind}"), Counter()
        for at_s in sorted(dice.choices(range(TRAFFIC_S), k=dice.choice([4, 12, 12]))):
            tenant = dice.choice(TENANTS)
            key = f"{tenant}-key-{dice.randrange(2)}" if kind == "event" else None
            versions[key] += 1
            plan.add("base", kind, tenant, at_s, key=key, version=versions[key])
    for name, add_to in FEATURES.items():
        if name in plan:
            add_to(plan, Random(f"{seed} {name}"))
    return plan


def _tenant(dice):
    """Mostly the same one, so that what happens to it meets."""
    return dice.choice("aaab")


# What is declared

for _name in ("retry_by", "batch", "effects", "hold", "two_workers"):
    FEATURES[_name] = lambda plan, dice: None


@feature
def limit(plan, dice):
    plan.rates[None] = dice.choice([15, 15, 30, 5])


@feature
def limit_by(plan, dice):
    plan.rates["tenant"] = dice.choice([15, 8, 4])


# What is down


@feature
def outage(plan, dice):
    from_s = dice.randrange(20)
    plan.downs.append((from_s, from_s + dice.choice([15, 30, 70]), TENANTS))


@feature
def tenant_down(plan, dice):
    from_s = dice.randrange(15)
    plan.downs.append((from_s, from_s + dice.choice([40, 130]), _tenant(dice)))


# What is sent


@feature
def flood(plan, dice):
    tenant, at_s, count = _tenant(dice), dice.randrange(5, 30), dice.choice([12, 24])
    for kind in plan.kinds * count:
        plan.add("flood", kind, tenant, at_s)


@feature
def sequence(plan, dice):
    """Some versions come a few seconds after their successors."""
    for tenant in TENANTS:
        at_s = dice.randrange(TRAFFIC_S)
        for version, late_s in enumerate(dice.sample(range(4), 4), 1):
            plan.add("sequence", "event", tenant, at_s + late_s, key=f"{tenant}-versions", version=version)


@feature
def priorities(plan, dice):
    tenant, at_s = _tenant(dice), dice.randrange(5, 25)
    for _ in range(14):
        plan.add("low", "task", tenant, at_s, priority=-1)
    for _ in range(2):
        plan.add("high", "task", tenant, at_s + dice.randrange(2, 12), priority=1)


@feature
def cancel(plan, dice):
    """Calls that are cancelled before their time, and others that may be waiting or done by then."""
    for due_s in range(5, TRAFFIC_S + 20, dice.choice([2, 6])):
        call = plan.add("cancelled", "task", _tenant(dice), 0, delay_s=due_s)
        plan.acts.append((1, "cancel", call.label))
    for _ in range(4):
        call = plan.add("cancel", "task", _tenant(dice), dice.randrange(TRAFFIC_S))
        plan.acts.append((call.at_s + dice.randrange(12), "cancel", call.label))


@feature
def unique(plan, dice):
    for _ in range(2):
        first = plan.add("unique", "task", _tenant(dice), dice.randrange(10, 40))
        for later_s in sorted(dice.sample(range(15), 4)):
            plan.add("unique", "task", first.tenant, first.at_s + later_s, equals=first.label)


@feature
def ask(plan, dice):
    plan.asks_expire = dice.random() < 0.3
    for _ in range(4):
        plan.add_consequence(plan.add("ask", "order", _tenant(dice), dice.randrange(TRAFFIC_S)), "request")


@feature
def saga(plan, dice):
    plan.step_s = dice.choice([6, 15])
    for _ in range(8):
        start = plan.add("saga", "start", _tenant(dice), dice.randrange(TRAFFIC_S))
        plan.add_consequence(start, "step")
        plan.add_consequence(start, "undo")


@feature
def delayed(plan, dice):
    for kind in (*plan.kinds, "timer") * 2:
        plan.add("delayed", kind, _tenant(dice), dice.randrange(20), delay_s=dice.choice([10, 30, 80]))
    timer = plan.add("delayed", "timer", _tenant(dice), 0, delay_s=dice.randrange(10, 40))
    plan.acts.append((dice.randrange(1, 40), "cancel", timer.label))


# What fails


def _give_trait(plan, trait):
    for one in plan.messages:
        is_handled = one.kind not in ("order", "start") and not one.label.startswith("unique")
        if is_handled and Random(f"{plan.seed} {trait} {one.label}").random() < 0.15:
            one.trait = trait


@feature
def retries(plan, dice):
    _give_trait(plan, "flaky")


@feature
def redrive(plan, dice):
    _give_trait(plan, "broken")
    plan.acts.append((dice.randrange(20, TRAFFIC_S), "redrive"))


# What operators do


@feature
def retention(plan, dice):
    plan.acts += [(at_s, "check_retention") for at_s in range(dice.randrange(35, 45), 110, 20)]


@feature
def pause(plan, dice):
    at_s = dice.randrange(5, 40)
    plan.acts += [(at_s, "pause"), (at_s + dice.choice([8, 35]), "resume")]


@feature
def forget(plan, dice):
    plan.acts += [(dice.randrange(2, 20), "try_to_forget"), (dice.randrange(20, 75), "try_to_forget")]


@feature
def reset(plan, dice):
    plan.acts.append((dice.randrange(20, 70), "reset", dice.choice(["earliest", "latest"])))


@feature
def drop(plan, dice):
    plan.acts.append((dice.randrange(20, 50), "drop", _tenant(dice) if dice.random() < 0.6 else None))


@feature
def erase(plan, dice):
    at_s = dice.randrange(20, TRAFFIC_S)
    recent = [one for one in plan.messages if one.at_s is not None and at_s - 20 < one.at_s < at_s and one.kind != "start"]
    plan.acts += [(at_s, "erase", one.label) for one in dice.sample(recent, min(2, len(recent)))]


# What leaves a call open


@feature
def timeouts(plan, dice):
    """At most one message of a key, since each one holds its key until an operator comes. Tasks, batch handlers and undos make
    no such call."""
    plan.add("timeouts", "event", _tenant(dice), dice.randrange(TRAFFIC_S))
    kinds = ("request", "step") if "batch" in plan else ("request", "step", "event", "timer")
    keys = set()
    for one in plan.messages:
        own_dice = Random(f"{plan.seed} timeouts {one.label}")
        if one.kind in kinds and one.key not in keys and (own_dice.random() < 0.3 or one.label.startswith("timeouts")):
            one.trait = own_dice.choice(["cancelled", "rejected"])
            keys.add(one.key)
    plan.acts += [(at_s, "resolve") for at_s in (dice.randrange(20, TRAFFIC_S), TRAFFIC_S + 10)]
