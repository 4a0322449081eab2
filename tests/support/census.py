"""Counts the references that a process holds, by the attribute, global or local variable that holds them.

The walk starts at all modules and all trio tasks, so it finds whatever later code keeps. It counts references and not
objects, because a list of small numbers or of shared strings grows, too.
"""

import functools
import gc
import sys
from collections import Counter, deque
from collections.abc import Container, Iterable, Iterator, Mapping
from types import AsyncGeneratorType, CodeType, CoroutineType, FrameType, FunctionType, GeneratorType, ModuleType
from typing import Any

import msgspec

from consensus.store.persistent_map import Map
from consensus.store.state import State

_PLAIN = frozenset((str, bytes, int, float, bool, type(None), CodeType))
_BYTES_PER_REFERENCE = 64
_LRU_CACHE = type(functools.cache(len))
_STATE_FIELDS = frozenset(State.__struct_fields__)
_FRAMES = {CoroutineType: "cr_frame", GeneratorType: "gi_frame", AsyncGeneratorType: "ag_frame"}
_OF_AWAITS = frozenset((*_FRAMES, *_PLAIN, FunctionType))
AWAITS = "(awaits)"
"""The holder of the links and names of coroutines. Their number depends on where each task happens to wait."""
FRAMES = "(frames)"
"""Takes the place of a variable's name in the holder that counts a function's frames, as in `Agent.run:(frames)`."""


def count_references(roots: Iterable[object], *, skipped: Container[str] = ()) -> Counter[str]:
    """The number of references below each holder, such as `StateMachine._sessions` or `Agent.run:pending`.

    Builtin containers and the state's maps count for their holder. The walk enters neither the holders in `skipped`,
    nor deques and caches with a maximum size.
    """
    counts: Counter[str] = Counter()
    queue = deque(("root", root) for root in roots)
    # The values keep temporary objects alive, whose ids would be used again.
    seen: dict[int, object] = {id(counts): counts, id(queue): queue}
    seen[id(seen)] = seen
    while queue:
        holder, value = queue.popleft()
        if isinstance(value, bytearray):
            counts[holder] += len(value) // _BYTES_PER_REFERENCE
        for name, child in _children(value, holder):
            if name in skipped:
                counts[name] += 0
                continue
            counts[name] += 1
            if _is_bounded(child):
                continue
            if type(child) not in _PLAIN and id(child) not in seen:
                seen[id(child)] = child
                queue.append((name, child))
    return counts


def find_gains(before: Mapping[str, int], after: Mapping[str, int], least: float) -> dict[str, int]:
    """Return the holders that have gained at least `least` references, with their gains.

    The variables of a function that has gained frames, but fewer than `least`, are left out. Which task waits in it at
    a census is chance, and one variable, such as a closure, can hold several references.
    """
    gains = Counter(after) - Counter(before)
    return {
        name: gain
        for name, gain in gains.items()
        if gain >= least and not 0 < gains[f"{name.partition(':')[0]}:{FRAMES}"] < least
    }


def count_garbage() -> Counter[str]:
    """Collect all garbage, and count the instances, frames, functions and generators in it by their names.

    `gc.garbage` would lack the cycles through generators, which the collector breaks by closing them.
    """
    gc.callbacks.clear()
    gc.unfreeze()
    before = {id(value): name for value in gc.get_objects() if (name := _name(value))}
    gc.collect()
    for value in gc.get_objects():
        before.pop(id(value), None)
    return Counter(before.values())


def _name(value: Any) -> str:
    kind = type(value)
    if kind is FrameType:
        return str(value.f_code.co_qualname)
    if kind is FunctionType or kind in _FRAMES:
        return str(value.__qualname__)
    is_class_of_python = kind.__module__ == "builtins" and not issubclass(kind, BaseException)
    return "" if is_class_of_python else kind.__qualname__


def modules() -> list[ModuleType]:
    return list(sys.modules.values())


def _is_bounded(value: object) -> bool:
    """Whether `value` has a limit by its type: a deque with a `maxlen`, or an `lru_cache` with a `maxsize` or with one
    entry for each class. Which classes a daemon has met by a census is chance."""
    if type(value) is deque:
        return value.maxlen is not None
    if type(value) is not _LRU_CACHE:
        return False
    tables = (each for each in gc.get_referents(value) if type(each) is dict and each is not vars(value))
    return value.cache_info().maxsize is not None or all(
        type(key) is tuple and all(isinstance(part, type) for part in key) for table in tables for key in table
    )


def _children(value: Any, holder: str) -> Iterator[tuple[str, object]]:
    kind = type(value)
    if kind is Map:
        yield from ((holder, each) for pair in value.items() for each in pair)
        return
    if kind is dict and value.keys() <= _STATE_FIELDS and any(type(each) is Map for each in value.values()):
        # The tables of `State.select_fields` have the same limits as in the State.
        yield from ((f"State.{name}", child) for name, child in value.items())
        return
    variables = _variables(value, kind)
    yield from variables.items()
    if issubclass(kind, dict):
        # The garbage collector leaves out keys that are strings.
        for pair in list(dict.items(value)):
            yield from ((holder, each) for each in pair)
    elif kind is not ModuleType:
        named = {id(child) for child in variables.values()}
        if kind is FunctionType:
            named.add(id(value.__globals__))
        elif variables and kind in _FRAMES:
            # Reading the locals has made this copy of them. It would add those of all tasks to one holder.
            named.add(id(getattr(value, _FRAMES[kind]).f_locals))
        elif variables and not issubclass(kind, type):
            named.add(id(_attributes(value)))
        for child in gc.get_referents(value):
            if id(child) not in named:
                yield AWAITS if kind in _FRAMES and type(child) in _OF_AWAITS else holder, child


def _variables(value: Any, kind: type) -> dict[str, object]:
    """The references of `value` that have names."""
    if kind is ModuleType:
        return {f"{value.__name__}.{name}": child for name, child in vars(value).items()}
    if kind in _FRAMES or kind is FrameType:
        frame = value if kind is FrameType else getattr(value, _FRAMES[kind])
        found = {} if frame is None else {**frame.f_locals, FRAMES: None}
        return {f"{frame.f_code.co_qualname}:{name}": child for name, child in found.items()}
    if issubclass(kind, type) or kind is FunctionType:
        return {}
    if issubclass(kind, msgspec.Struct):
        found = {name: getattr(value, name, None) for name in kind.__struct_fields__}
    else:
        found = dict(_attributes(value) or {})
        for base in kind.__mro__:
            for name, slot in vars(base).items() if "__slots__" in vars(base) else ():
                if type(slot).__name__ == "member_descriptor":
                    found[name] = _slot(slot, value)
    return {f"{kind.__qualname__}.{name}": child for name, child in found.items()}


def _attributes(value: object) -> dict[str, object] | None:
    try:
        found = object.__getattribute__(value, "__dict__")
    except AttributeError:
        return None
    return found if isinstance(found, dict) else None


def _slot(slot: Any, value: object) -> object:
    try:
        return slot.__get__(value)
    except AttributeError:
        return None
