"""Each old name works, and warns once at the line that uses it. Today's names never warn."""

import copy
import dataclasses
import inspect
import pickle
import pprint
import subprocess
import sys
import warnings

import msgspec
import pydantic
import pytest
from rich.pretty import pretty_repr

import bothends.testing
from bothends import Message, Retry, Service, compat, event
from bothends.brokers.contract import Features
from bothends.errors import Blame
from bothends.stores import open_store
from bothends.stores.schema import apply
from bothends.testing import Harness
from bothends.testing.conformance.bench import Work, message
from bothends.testing.conformance.stores import StoreConformance
from tests.waiting import HANG_S

pytestmark = pytest.mark.filterwarnings("error::DeprecationWarning")

SETUP = """
import dataclasses, bothends, bothends.testing
from bothends import Message, Retry, Service
from bothends.brokers import open_broker
from bothends.errors import Blame
from bothends.operating.embedding import problems
from bothends.testing.conformance import stores
from bothends.testing.conformance.bench import added
message = Message("1", "shop", "t", b"k", [("a", b"b")], b"{}", topic="orders")
"""
USES = [
    # What the program does, which is true, and a part of the warning
    ("Blame.EVENT is Blame.MESSAGE", "use Blame.MESSAGE"),
    ("Blame.PLACE is Blame.TOPIC", "use Blame.TOPIC"),
    ("Blame['PLACE'] is Blame.TOPIC", "use Blame.TOPIC"),
    ("Blame('event') is Blame.MESSAGE", "use Blame.MESSAGE"),
    ("bothends.testing.case is __import__('bothends.explorer').explorer.case", "use bothends.explorer.case"),
    ("Retry(3, mode='park') == Retry(3)", "always parked"),
    ("Retry(mode='block') == Retry()", "holds only its own key, not its partition"),
    ("Retry(mode='topic') == Retry()", "keeps its order"),
    ("dataclasses.replace(Retry(2), mode='block').attempts == 2", "not its partition"),
    ("Retry().mode == 'park'", "Retry without mode"),
    (
        "dataclasses.replace(message, id='2') == Message('2', 'shop', 't', b'k', [('a', b'b')], b'{}', topic='orders')",
        "msgspec.structs.replace",
    ),
    ("Message(**dataclasses.asdict(message)) == message", "msgspec.structs"),
    ("Message(*dataclasses.astuple(message)) == message", "msgspec.structs"),
    ("[one.name for one in dataclasses.fields(message)][:3] == ['id', 'source', 'type']", "msgspec.structs"),
    ("{one.name: one for one in dataclasses.fields(Message)}['extensions'].default_factory is dict", "msgspec.structs"),
    ("problems(Service('shop')) == ['service shop is not running in this process']", "use service.problems()"),
    ("stores.StoreConformance.made(b'y', key='5').body == added(key='5', body=b'y').body", "bench.added"),
    ("type('TestOld', (stores.StoreConformance,), {'store': None}).test_a_transaction_gives_way is None", "use dialect ="),
    ("open_broker('memory://').features.cross_process is False", "memory://"),
    ("open_broker('memory://').features.repeated_headers", "every broker"),
    ("open_broker('memory://').features.topics", "every broker"),
]


def run_with_one_warning(line, said):
    """Runs a line of a user's program, and returns its variables."""
    variables = {"__name__": "program"}
    exec(SETUP, variables)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        warnings.simplefilter("ignore", ResourceWarning)  # a collection may warn of another test's garbage
        exec(compile(f"\n{line}", "program.py", "exec"), variables)
    assert [(one.category, one.filename, one.lineno) for one in caught] == [(DeprecationWarning, "program.py", 2)]
    assert said in str(caught[0].message)
    return variables


@pytest.mark.parametrize(("use", "said"), USES)
def test_an_old_use_works_and_warns_once(use, said):
    assert run_with_one_warning(f"result = {use}", said)["result"] is True


@pytest.mark.parametrize(("old", "new"), compat.MOVED.items())
def test_a_moved_name_is_its_successor(old, new):
    module, _, name = old.rpartition(".")
    variables = run_with_one_warning(f"from {module} import {name}", f"{old} is deprecated; use {new}")
    assert variables[name] is compat.successor(new)


def test_a_name_that_never_was_is_not_found():
    with pytest.raises(AttributeError, match=r"'bothends\.testing' has no attribute 'cases_'"):
        bothends.testing.cases_  # noqa: B018
    with pytest.raises(ValueError, match="not a valid Blame"):
        Blame("nobody")


async def test_a_service_runs_itself(tmp_path):
    from bothends.operating.embedding import problems

    service = Service("shop", database=f"sqlite:///{tmp_path}/shop.db", broker="memory://")
    apply(open_store(service.database))
    with pytest.warns(DeprecationWarning, match=r"use bothends\.running\(service\)") as caught:
        running = service.running(relay=True, workers=False)
    assert [one.filename for one in caught if one.category is DeprecationWarning] == [__file__]
    async with running:
        assert service.embedded is not None
        service.embedded = lambda: ["the relay has broken"]
        with pytest.warns(DeprecationWarning, match="service.problems"):
            assert problems(service) == ["the relay has broken"]
    assert service.embedded is None


def test_a_conformance_test_leases_for_a_drainer(tmp_path):
    store = open_store(f"sqlite:///{tmp_path}/store.db")
    apply(store)
    suite, work = StoreConformance(), Work(store)
    try:
        consumer = suite.register(work).id
        suite.park(work, consumer, message("1"))
        with pytest.warns(DeprecationWarning, match=r"use lease\(worker=\)") as caught:
            assert len(suite.lease(work, consumer, drainer="mine")) == 1
        assert [one.filename for one in caught if one.category is DeprecationWarning] == [__file__]
        assert work.rows("select worker from bothends_blocked_keys") == [("mine",)]
    finally:
        work.connection.close()


def test_a_consumer_without_an_upcaster_reads_older_versions_as_its_own(caplog):
    line = inspect.currentframe().f_lineno

    @event("order.placed", version=2, topic="orders")
    @dataclasses.dataclass
    class Placed:
        order: str
        gift: bool = False

    service, seen = Service("shop"), []
    service.consumer("stock").handle(Placed)(lambda placed: seen.append(placed))
    with pytest.warns(DeprecationWarning, match="use @upcast, or oldest=True") as caught, Harness(service) as harness:  # noqa: PT031
        service.consumers["stock"].check_versions()
        with harness.session() as session, session.begin():
            service.outbox.add(session, {"order": "1"}, type="order.placed", version=1, topic="orders")
        harness.settle()
    assert seen == [Placed("1")]
    assert [(one.filename, one.lineno) for one in caught if one.category is DeprecationWarning] == [(__file__, line + 2)]
    assert [text.split()[0] for text in caplog.messages] == ["no_upcaster"]


def test_a_mode_is_handed_on_without_another_warning():
    retry = run_with_one_warning("retry = Retry(mode='topic')", "Retry without mode")["retry"]
    copies = [dataclasses.replace(retry), copy.deepcopy(retry), pickle.loads(pickle.dumps(retry))]
    assert [dataclasses.asdict(one)["mode"] for one in copies] == ["topic"] * 3
    assert eval(repr(retry)) == retry
    assert hash(retry) == hash(Retry())


@pytest.mark.parametrize("mode", ["drop", None, ["park"]])
def test_an_unknown_mode_is_refused(mode):
    with pytest.raises(ValueError, match="mode must be 'park', 'block' or 'topic'"):
        Retry(mode=mode)


def test_a_message_takes_the_arguments_of_deacb9c_in_their_order():
    names = [
        "id",
        "source",
        "type",
        "key",
        "headers",
        "body",
        "time",
        "subject",
        "content_type",
        "version",
        "correlation_id",
        "causation_id",
        "traceparent",
        "extensions",
        "topic",
        "partition",
        "offset",
    ]
    made = Message(*names)
    assert [getattr(made, name) for name in names] == names


def test_tools_that_look_at_todays_objects_cause_no_warning():
    one = Message("1", "shop", "t", body=b"{}", extensions={"a": "b"})
    for value in (one, Retry(3), Blame.TOPIC, Features()):
        assert pickle.loads(pickle.dumps(value)) == copy.deepcopy(value) == value
        assert type(value).__name__ in pprint.pformat(value, width=10)
        assert type(value).__name__ in pretty_repr(value)
        assert inspect.getmembers(value)
        assert inspect.getmembers(type(value))
    assert Retry(**dataclasses.asdict(Retry(3))) == dataclasses.replace(Retry(), attempts=3)
    assert msgspec.to_builtins(Retry(3))["attempts"] == 3
    assert dataclasses.is_dataclass(one)
    assert msgspec.json.decode(msgspec.json.encode(one), type=Message).extensions == {"a": "b"}
    assert isinstance(msgspec.inspect.type_info(Message), msgspec.inspect.StructType)
    assert [blame.name for blame in Blame if blame.name in ("EVENT", "PLACE")] == []
    with pytest.raises(AssertionError, match="Differing attributes"):
        assert one == msgspec.structs.replace(one, id="2")


def test_a_message_is_a_field_of_a_pydantic_model():
    one = Message("1", "shop", "t")
    assert pydantic.create_model("Kept", message=(Message, ...))(message=one).message == one


def test_importing_everything_causes_no_warning_and_a_star_gives_the_old_names():
    program = """
import sys, warnings, typer  # an old typer has warnings of its own
warnings.simplefilter("error", DeprecationWarning)
import bothends.testing
assert "bothends.explorer" not in sys.modules
from bothends import *
from bothends.errors import *
from bothends.testing import *
from bothends.operating.embedding import *
from bothends.ports import *
import inspect, bothends.cli.commands
bothends.cli.commands.build()
inspect.getmembers(bothends.testing)
print(case.__name__, Report.__name__, problems.__name__, Outgoing.__name__)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=HANG_S)
    assert (done.stdout, done.stderr) == ("case Report problems Outgoing\n", "")


OLD, NEW = "bothends.pytest_plugin", "bothends.explorer.pytest_plugin"


@pytest.mark.parametrize(
    ("file", "plugins"),
    [("conftest", [OLD]), ("conftest", [OLD, NEW]), ("conftest", [NEW, OLD]), ("conftest", [NEW]), ("test_a", [OLD])],
)
def test_the_plugin_has_two_names(pytester, monkeypatch, file, plugins):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.makepyfile(
        **{file: f"import pytest\npytest_plugins = {plugins}"},
        test_it="""
        import pytest

        @pytest.mark.explore(depth=1)
        @pytest.mark.parametrize("n", [1, 2])
        def test_it(survives_every_crash, n):
            assert callable(survives_every_crash)
    """,
    )
    if file == "test_a":
        pytester.makepyfile(test_a=f"import pytest\npytest_plugins = {plugins}\ndef test_a(): pass")
    recorded = pytester.inline_run("--strict-markers", "-W", "always::DeprecationWarning")
    recorded.assertoutcome(passed=3 if file == "test_a" else 2)
    caught = [call.warning_message for call in recorded.getcalls("pytest_warning_recorded")]
    assert [(one.filename, one.lineno, str(one.message)) for one in caught if one.category is DeprecationWarning] == [
        (str(pytester.path / f"{file}.py"), 2, f"{OLD} is deprecated; use {NEW}")
    ] * (OLD in plugins)
