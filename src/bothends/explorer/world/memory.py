"""Restores the memory of the user's code, as if its process had died and started again.

After import, it records the globals of the user's modules, the attributes of their classes and objects, their containers,
and the variables in the handlers' closures. Iterators cannot be restored, so the next process gets new ones
(``iterators.py``). Of library objects, only plain collections are restored (a cache, a queue); drivers, engines and clients
are left alone.
"""

import asyncio
import dis
import functools
import queue
import random
import sys
import threading
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, MutableMapping, MutableSequence, MutableSet, Set
from configparser import RawConfigParser, SectionProxy
from contextlib import contextmanager
from pathlib import Path
from types import (
    BuiltinMethodType,
    CellType,
    CodeType,
    FunctionType,
    GeneratorType,
    MemberDescriptorType,
    MethodType,
    ModuleType,
    SimpleNamespace,
)
from typing import Any

from bothends.explorer.world.iterators import IteratorRestorer, PerSimulatedProcessValue, present
from bothends.service import Consumer, Handler, Service
from bothends.testing.guard import is_user_file
from bothends.testing.stand_ins import CallRecordingProxy

OBJECTS_MAX = 100_000
"""Largest number of recorded objects. Those further away from the modules are not restored."""
_PLAIN = (SimpleNamespace, queue.Queue, asyncio.Queue, threading.local, RawConfigParser, SectionProxy)
"""Classes of the standard library whose objects hold the user's data."""
_OUTSIDE = sentinel("_OUTSIDE")
"""Marks a global that a stand-in assigns."""
_LOADS = frozenset({"LOAD_GLOBAL", "LOAD_NAME"})
_OBJECTS_MAX = 10_000


def modules_of(services: Iterable[Service], named: Iterable[str] = ()) -> list[ModuleType]:
    """Returns the user's modules: those of the handlers, those in ``named``, and others that were imported from the same
    folders. Libraries are left out."""
    names = [*named, *(n for s in services for n in s.include)]
    names += [h.function.__module__ for s in services for c in s.consumers.values() if not c.is_bare for h in _handlers_of(c)]
    first = [sys.modules[name] for name in dict.fromkeys(names) if name in sys.modules]
    folders = {str(Path(file).parent) for module in first if (file := getattr(module, "__file__", None))}
    modules = dict.fromkeys(first)
    for module in list(sys.modules.values()):
        file = getattr(module, "__file__", None)
        if file and module not in modules and str(Path(file).parent) in folders and is_user_file(file):
            modules[module] = None
    return list(modules)


def _handlers_of(consumer: Consumer) -> list[Handler]:
    return [*consumer.handlers.values(), *consumer.on_dead_handlers.values()]


class _ObjectSnapshot:
    """A snapshot of one object's content. ``put(owner, held)`` restores it."""

    __slots__ = ("held", "name", "owner", "put", "unblamed")

    def __init__(self, name: str, owner: Any, held: Any, put: Callable[[Any, Any], None]) -> None:
        self.name = name
        self.owner = owner
        self.held = held
        self.put = put
        self.unblamed: frozenset[str] = frozenset()
        """The names of attributes that are restored, but whose changes are a library's doing and are not reported."""


class UserGlobalsSnapshot:
    """Takes a snapshot of the data in the user's modules when it is created. ``forget`` restores it, as after a restart;
    ``changed`` lists the differences."""

    def __init__(self, modules: Iterable[ModuleType], services: Iterable[Service], functions: Iterable[Any] = ()) -> None:
        self._notes: list[_ObjectSnapshot] = []
        self._caches: list[Any] = []
        self.ports: list[CallRecordingProxy] = []
        """Ports of ``recorded`` that were found. They belong to the outside world, and survive a crash."""
        self.lasting: list[str] = []
        """The names of generators that cannot be restored."""
        self._seen: set[int] = set()
        self._keep: list[Any] = []
        self._iterators = IteratorRestorer()
        self._is_importing = False
        self._roots = {module.__name__ for module in modules}
        waiting: deque[tuple[str, Any]] = deque()
        for module in modules:
            waiting.append((module.__name__, module))
        waiting.extend(("the application", function) for function in functions)
        for service in services:
            waiting.extend((service.name, part) for part in (service.lifespan, *service.middleware) if part is not None)
            for consumer in service.consumers.values():
                for handler in () if consumer.is_bare else _handlers_of(consumer):
                    waiting.append((handler.function.__qualname__, handler.function))
        self._walk(waiting)
        self._outside = self._split()
        self.forget()  # replaces the iterators by copies, since only these may read from the originals

    def add(self, module: ModuleType) -> None:
        """Adds a module that a run has just imported to the snapshot."""
        self._roots.add(module.__name__)
        self._seen.discard(id(module))
        self._record_late([(module.__name__, module)])

    @contextmanager
    def importing(self) -> Iterator[None]:
        """Surrounds an import within a run. A module is imported only once, so what it changes in other modules must outlast
        a crash, as when it connects to a signal or adds to a registry."""
        if self._is_importing:
            yield
            return
        before = {note: _content(note) for note in self._notes}
        self._is_importing = True
        try:
            yield
        finally:
            self._is_importing = False
            for note in list(self._notes):
                held = before[note] if note in before else {key: present(part) for key, part in _held(note).items()}
                self._keep_changes(note, held, _content(note))

    def _keep_changes(self, note: _ObjectSnapshot, before: Mapping[Any, Any], now: Mapping[Any, Any]) -> None:
        """Applies the changes between ``before`` and ``now``, which an import made, to the snapshot ``note``. What the run had
        changed earlier stays out."""
        fresh = {key: part for key, part in now.items() if key not in before or not _same(part, before[key])}
        if not fresh and len(now) == len(before):
            return
        if note.put is _put_members:
            known = {id(present(part)) for part in note.held.values()}
            earlier = set(map(id, before.values())) - known
            dropped = known - set(map(id, before.values()))
            members = [part for part in note.held.values() if id(present(part)) in dropped]
            members += [self._iterators.held(part) for part in now.values() if id(part) not in earlier]
            note.held.clear()
            note.held.update(enumerate(members))
        else:
            for key in before.keys() - now.keys():
                note.held.pop(key, None)
            note.held.update({key: self._iterators.held(part) for key, part in fresh.items()})
        self._record_late([(note.name, part) for part in fresh.values()])

    def _record_late(self, values: Iterable[tuple[str, Any]]) -> None:
        notes = len(self._notes)
        ports = len(self.ports)
        self._walk(deque(values))
        if len(self.ports) > ports:  # the data of its stand-ins must survive crashes
            del self._notes[notes:]
        for note in self._notes[notes:]:
            note.put(note.owner, note.held)

    def _walk(self, waiting: deque[tuple[str, Any]]) -> None:
        while waiting and len(self._seen) < OBJECTS_MAX:
            name, value = waiting.popleft()
            if id(value) not in self._seen:
                self._seen.add(id(value))
                self._keep.append(value)
                waiting.extend(self._note(name, value))

    def _split(self) -> list[_ObjectSnapshot]:
        """Removes the data of stand-ins from the process's snapshots, since it survives a crash, and returns separate snapshots
        of it."""
        held = {id(held) for port in self.ports if (held := port.held()) is not None}
        reached = MockOwnedStateFinder([port._port for port in self.ports], self._roots)
        outside = [note for note in self._notes if id(note.owner) in reached.ids - held]
        self._notes = [note for note in self._notes if id(note.owner) not in reached.ids | held]
        for note in self._notes:
            if isinstance(note.owner, ModuleType):
                names = vars(note.owner)
                assigned = {name: note.held[name] for name in reached.assigned.get(id(names), ()) if name in note.held}
                if assigned:
                    outside.append(_ObjectSnapshot(note.name, names, assigned, _put_some))
                    note.held.update(dict.fromkeys(assigned, _OUTSIDE))
        return outside

    def begin(self) -> None:
        """Restores the memory for a new run, including the data of stand-ins."""
        self.forget()
        for note in self._outside:
            note.put(note.owner, note.held)

    def forget(self) -> None:
        """Restores the memory to its state after import, because the simulated process has died. The data of stand-ins
        stays."""
        self._iterators.renew()
        for note in self._notes:
            note.put(note.owner, note.held)
        for cache in self._caches:
            cache.cache_clear()

    @contextmanager
    def replacing(self, other_for: Callable[[Any], Any]) -> Iterator[None]:
        """Within the block, restoring the memory puts ``other_for(value)`` in place of each recorded value, unless that is
        None."""
        replacements = [
            (note.held, key, value, other)
            for note in self._notes
            if isinstance(note.held, dict)
            for key, value in note.held.items()
            if (other := other_for(value)) is not None
        ]
        try:
            for held, key, _, other in replacements:
                held[key] = other
            yield
        finally:
            for held, key, value, _ in replacements:
                held[key] = value

    def changed(self) -> list[str]:
        """Returns the names of globals, attributes and containers that have changed since import."""
        return [note.name for note in self._notes if _differs(note)]

    # Taking snapshots

    def _note(self, name: str, value: Any) -> Iterator[tuple[str, Any]]:
        if not isinstance(getattr(value, "__class__", None), type):  # ``isinstance`` would fail for it
            return
        if isinstance(value, CallRecordingProxy):
            self.ports.append(value)
        elif isinstance(value, ModuleType):
            if value.__name__ in self._roots:
                yield from self._names(name, value, _put_names)
        elif isinstance(value, type):
            if value.__module__ in self._roots:
                yield from self._names(value.__qualname__, value, _put_attributes)
        elif isinstance(value, FunctionType):
            yield from self._function(value)
        elif isinstance(value, MethodType):
            yield name, value.__self__
            yield name, value.__func__
        elif isinstance(value, BuiltinMethodType):
            yield name, value.__self__
        elif isinstance(value, functools.partial):
            yield name, value.func
            yield from ((name, part) for part in (*value.args, *value.keywords.values()))
        elif isinstance(value, random.Random) and not isinstance(value, random.SystemRandom):
            self._notes.append(_ObjectSnapshot(name, value, value.getstate(), random.Random.setstate))
        elif hasattr(type(value), "cache_clear") and hasattr(value, "__wrapped__"):
            if not str(getattr(value, "__module__", "")).startswith("bothends.django."):  # that has the project's one Service
                self._caches.append(value)
                yield name, value.__wrapped__
        elif isinstance(value, tuple | frozenset | frozendict):
            yield from ((name, part) for part in (value.values() if isinstance(value, frozendict) else value))
        elif isinstance(value, GeneratorType):
            if self._iterators.goes_on(value):
                self.lasting.append(name)
        elif type(value).__module__ in self._roots or isinstance(value, _PLAIN):
            yield from self._object(name, value)
        elif isinstance(value, MutableMapping | MutableSequence | MutableSet | deque) and not _is_machinery(value):
            yield from self._collection(name, value)

    def _hold(self, name: str, owner: Any, held: Mapping[Any, Any], put: Callable[[Any, Any], None]) -> None:
        self._notes.append(_ObjectSnapshot(name, owner, {key: self._iterators.held(part) for key, part in held.items()}, put))

    def _names(self, name: str, owner: Any, put: Callable[[Any, Any], None]) -> Iterator[tuple[str, Any]]:
        held = {
            key: part
            for key, part in vars(owner).items()
            if not key.startswith("__") and not isinstance(part, property | staticmethod | classmethod)
        }
        self._hold(name, owner, held, put)
        yield from ((f"{name}.{key}", part) for key, part in held.items())

    def _collection(self, name: str, value: Any) -> Iterator[tuple[str, Any]]:
        """Records a collection of the user's or of a library, by the methods that all collections have."""
        if isinstance(value, MutableMapping):
            self._hold(name, value, value, _put_items)
            yield from ((name, part) for part in value.values())
        else:
            self._hold(name, value, dict(enumerate(value)), _put_members)
            if not isinstance(value, bytearray):
                yield from ((name, part) for part in value)

    def _function(self, value: FunctionType) -> Iterator[tuple[str, Any]]:
        for cell, cell_name in zip(value.__closure__ or (), value.__code__.co_freevars, strict=False):
            yield from self._cell(f"{value.__qualname__}: {cell_name}", cell)
        name = f"{value.__qualname__}: a default"
        if value.__defaults__:
            self._hold(name, value, {"__defaults__": value.__defaults__}, _put_attributes)
        for part in (*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values()):
            yield name, part
        if value.__kwdefaults__:
            yield name, value.__kwdefaults__
        wrapped = getattr(value, "__wrapped__", None)
        if wrapped is not None:
            yield value.__qualname__, wrapped

    def _cell(self, name: str, cell: CellType) -> Iterator[tuple[str, Any]]:
        if id(cell) in self._seen:
            return
        self._seen.add(id(cell))
        try:
            held = cell.cell_contents
        except ValueError:  # not filled yet
            return
        self._hold(name, cell, {"cell_contents": held}, _put_attributes)
        yield name, held

    def _object(self, name: str, value: Any) -> Iterator[tuple[str, Any]]:
        yield name, type(value)
        attributes = getattr(value, "__dict__", None)
        if isinstance(attributes, dict):
            self._hold(name, attributes, attributes, _put_items)
            unblamed = self._notes[-1].unblamed = _framework_attributes(type(value)) if callable(value) else frozenset()
            yield from ((f"{name}.{key}", part) for key, part in attributes.items() if key not in unblamed)
        slots = {slot: getattr(value, slot) for cls in type(value).__mro__ for slot in _slots(cls) if hasattr(value, slot)}
        if slots:
            self._hold(name, value, slots, _put_attributes)
            yield from ((f"{name}.{key}", part) for key, part in slots.items())


def _framework_attributes(cls: type[Any]) -> frozenset[str]:
    """Returns the names of the attributes that a library keeps in a callable object which it runs itself, such as an instance
    of a ``Flask`` subclass."""
    library_bases = [
        base for base in cls.__mro__ if not is_user_file(getattr(sys.modules.get(base.__module__), "__file__", "") or "<")
    ]
    if not any("__call__" in vars(base) for base in library_bases):
        return frozenset()
    members = {name for base in library_bases for name in vars(base)}
    functions = [part for base in library_bases for part in vars(base).values() if isinstance(part, FunctionType)]
    assigned = {step.argval for function in functions for step in dis.get_instructions(function) if step.opname == "STORE_ATTR"}
    return frozenset({*members, *assigned})


def _is_machinery(collection: object) -> bool:
    """Returns whether a library's collection is internal state that must not be restored, since it would no longer fit the
    rest: a connection, or what an ORM has learnt about a model."""
    return hasattr(collection, "close") or type(collection).__module__.startswith("sqlalchemy.")


def _slots(cls: type[Any]) -> Iterable[str]:
    """Returns the names of attributes that an object of this class keeps outside of its ``__dict__``."""
    return [name for name, part in vars(cls).items() if isinstance(part, MemberDescriptorType)]


def _now(owner: Any) -> Mapping[Any, Any]:
    """Returns the current content of a collection, module or class as a mapping, with the keys that its snapshot uses."""
    if isinstance(owner, MutableMapping):
        return owner
    if isinstance(owner, ModuleType | type):
        return vars(owner)
    if isinstance(owner, MutableSet):
        return dict(enumerate(sorted(owner, key=id)))
    return dict(enumerate(owner))


def _held(note: _ObjectSnapshot) -> Mapping[Any, Any]:
    return {} if isinstance(note.owner, random.Random) else note.held


def _content(note: _ObjectSnapshot) -> dict[Any, Any]:
    """Returns a copy of the current content of the snapshot's object, in the same form as the snapshot."""
    if note.put is _put_attributes or isinstance(note.owner, random.Random):
        return {name: _attribute(note.owner, name) for name in _held(note)}
    is_module = isinstance(note.owner, ModuleType)
    return {key: part for key, part in _now(note.owner).items() if not (is_module and key.startswith("__"))}


def _differs(note: _ObjectSnapshot) -> bool:
    owner = note.owner
    held = note.held
    if isinstance(owner, random.Random):
        return bool(owner.getstate() != held)
    if note.put is _put_attributes:
        return any(not _same(_attribute(owner, name), value) for name, value in held.items())
    now = _now(owner)
    if note.unblamed:
        now, held = ({name: part for name, part in content.items() if name not in note.unblamed} for content in (now, held))
    if isinstance(owner, MutableSet):
        held = dict(enumerate(sorted(held.values(), key=id)))
    if isinstance(owner, ModuleType):
        return any(not _same(now.get(name), value) for name, value in held.items())
    return set(now) != held.keys() or any(not _same(now[name], value) for name, value in held.items())


def _same(now: Any, held: Any) -> bool:
    if held is _OUTSIDE:
        return True
    if isinstance(held, PerSimulatedProcessValue):
        return not held.has_moved()
    return now is held or (isinstance(now, int | float | str | bytes) and bool(now == held))


# Restoring


def _put_names(module: ModuleType, held: dict[str, Any]) -> None:
    names = vars(module)
    names.update({name: present(value) for name, value in held.items() if value is not _OUTSIDE})
    for name in [name for name in names if name not in held and not name.startswith("__")]:
        if not isinstance(names[name], ModuleType):  # a submodule is imported only once
            del names[name]


def _put_some(names: dict[str, Any], held: dict[str, Any]) -> None:
    names.update({name: present(value) for name, value in held.items()})


def _attribute(owner: Any, name: str) -> Any:
    """Returns an attribute as it is stored, without calling descriptors."""
    if isinstance(owner, type):
        return vars(owner).get(name)
    try:
        return getattr(owner, name, None)
    except ValueError:  # a variable of the closure that was deleted
        return None


def _put_attributes(owner: Any, held: dict[str, Any]) -> None:
    for name, value in held.items():
        value = present(value)
        if _attribute(owner, name) is not value:
            setattr(owner, name, value)


def _put_items(owner: Any, held: dict[Any, Any]) -> None:
    if not isinstance(owner, dict):  # a library's mapping may have no other methods, or refuse to be emptied
        for key in [key for key in owner if key not in held]:
            del owner[key]
        for key, value in held.items():
            if key not in owner or not _same(owner[key], present(value)):
                owner[key] = present(value)
    elif owner.keys() != held.keys() or any(owner[key] is not present(value) for key, value in held.items()):
        owner.clear()
        owner.update({key: present(value) for key, value in held.items()})


def _put_members(owner: Any, held: dict[int, Any]) -> None:
    owner.clear()
    if isinstance(owner, MutableSet):
        for value in held.values():
            owner.add(present(value))
    else:
        owner.extend(map(present, held.values()))


class MockOwnedStateFinder:
    """Finds the objects and globals that the stand-ins ``ports`` use, as far as they are defined in the modules ``roots``.

    The data that stand-ins keep belongs to the outside world, and survives the death of a simulated process.

    A stand-in keeps data in its object or, if it is a function, in globals and closures. Its code shows where.
    """

    def __init__(self, ports: Iterable[Any], roots: Collection[str]) -> None:
        self._roots = roots
        self.ids: set[int] = set()
        """The ids of the objects, of their ``__dict__`` and of their closures' cells."""
        self.assigned: dict[int, set[str]] = {}
        """Globals that the code assigns, by the id of their module's ``__dict__``."""
        waiting = deque(ports)
        while waiting and len(self.ids) < _OBJECTS_MAX:
            value = waiting.popleft()
            if id(value) not in self.ids and not isinstance(value, ModuleType | type):
                self.ids.add(id(value))
                waiting.extend(self._within(value))

    def _within(self, value: Any) -> Iterator[Any]:
        if isinstance(value, FunctionType):
            if value.__module__ in self._roots:
                yield from self._function(value)
        elif isinstance(value, MethodType):
            yield from (value.__self__, value.__func__)
        elif isinstance(value, functools.partial):
            yield from (value.func, *value.args, *value.keywords.values())
        elif isinstance(value, Mapping):
            yield from value.values()
        elif isinstance(value, list | tuple | Set | deque):
            yield from value
        elif type(value).__module__ in self._roots:
            attributes = getattr(value, "__dict__", {})
            self.ids.add(id(attributes))
            yield from attributes.values()
            for cls in type(value).__mro__:
                yield from (part for part in vars(cls).values() if isinstance(part, FunctionType))

    def _function(self, function: FunctionType) -> Iterator[Any]:
        names = function.__globals__
        for code in _codes(function.__code__):
            for step in dis.get_instructions(code):
                if step.opname in _LOADS and step.argval in names:
                    yield names[step.argval]
                elif step.opname == "STORE_GLOBAL":
                    self.assigned.setdefault(id(names), set()).add(step.argval)
        for cell in function.__closure__ or ():
            self.ids.add(id(cell))
            try:
                yield cell.cell_contents
            except ValueError:  # not filled yet
                continue
        yield from function.__defaults__ or ()
        yield from (function.__kwdefaults__ or {}).values()


def _codes(code: CodeType) -> Iterator[CodeType]:
    """Yields a function's code, and that of the functions inside it."""
    yield code
    for part in code.co_consts:
        if isinstance(part, CodeType):
            yield from _codes(part)
