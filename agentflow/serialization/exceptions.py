"""Serializes exceptions, so that one raised in another process arrives unchanged.

The type, message, notes, chain and all picklable attributes are preserved. Plain pickle drops the chain and
the traceback, and rebuilds an exception by calling its class with `args`, which many constructors do not
accept.

An exception that may be stored also gets an outline, which lacks the objects that it holds. A backup keeps only that.

Stored errors refer to `unpack_exception`, `_Sent`, `_Anatomy`, `_Outline` and `Left` by name, so these must not be renamed.
"""

from __future__ import annotations

import copy
import io
import pickle
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import islice
from types import BuiltinFunctionType, GetSetDescriptorType, MemberDescriptorType
from typing import Any, Final, NamedTuple

from agentflow._util import stored_names
from agentflow.errors import AgentflowError, RemoteError, TaskFailed
from agentflow.errors.http_replies import keep_reply
from agentflow.errors.text_secrets import mask_secrets
from agentflow.errors.tracebacks import Place, places_of, traceback_of
from agentflow.introspection.reach import walk
from agentflow.serialization.pickling import dumps, is_picklable, unpack, with_exception_reducer

MAX_CHAINED = 50
"""The maximum number of chained exceptions that are sent. The earliest causes are dropped."""

PACKED: Final = re.compile(
    rb"\x80[\x04\x05]\x95.{8}]\x94\(?\x8c.agentflow\.[a-z_.]{1,50}\x94\x8c\x05_Sent", re.DOTALL
)
"""Matches the beginning of the output of `pack_exception`, whatever this module was called in its release."""

OUTCOMES: Final = "_agentflow_outcomes"
"""The attribute in which the exception of a chunk carries the results of its other items."""

_ADDRESS: Final = re.compile("0x[0-9a-fA-F]+")
"""Matches object addresses, which differ between processes and are ignored when comparing messages."""


class _Sent(NamedTuple):
    """One serialized exception. It refers to its cause, context and subexceptions by their indexes in the chain."""

    data: bytes
    name: str
    text: str
    places: tuple[Place, ...]
    cause: int | None
    context: int | None
    is_context_hidden: bool
    parts: tuple[int, ...]
    outline: bytes = b""


def pack_exception(error: BaseException, *, with_outline: bool = False) -> bytes:
    """Serialize an exception with its chain and the locations in its traceback."""
    keep_reply(error)
    chain = list(islice(chain_of(error), MAX_CHAINED))
    at = {id(each): i for i, each in enumerate(chain)}
    with with_exception_reducer(None):  # `reduce_stored` would call this function again
        sent = [
            _Sent(
                _packed(each),
                type(each).__qualname__,
                mask_secrets(message_of(each)),
                places_of(each.__traceback__),
                at.get(id(each.__cause__)),
                at.get(id(each.__context__)),
                each.__suppress_context__,
                tuple(at[id(part)] for part in _parts(each) if id(part) in at),
                _outline_of(each) if with_outline else b"",
            )
            for each in chain
        ]
    return pickle.dumps(sent)


def unpack_exception(data: bytes) -> BaseException:
    """Rebuild an exception from the output of `pack_exception`."""
    sent: list[_Sent] = stored_names.loads(data)
    made: dict[int, BaseException] = {}

    def make(at: int) -> BaseException:
        if at not in made:
            made[at] = _unpacked(sent[at], [make(part) for part in sent[at].parts])
        return made[at]

    for at, each in enumerate(sent):
        links = {
            "__traceback__": traceback_of(each.places),
            "__cause__": None if each.cause is None else make(each.cause),
            "__context__": None if each.context is None else make(each.context),
            "__suppress_context__": each.is_context_hidden,
        }
        for link, value in links.items():
            object.__setattr__(make(at), link, value)  # the class may be a frozen dataclass
    return made[0]


def reduce_stored(error: BaseException) -> Any:
    """Reduce an exception among a run's arguments or results, so that a backup finds it and its outline."""
    if isinstance(error, AgentflowError):  # a `TaskFailed` packs the function's exception itself
        return NotImplemented
    return unpack_exception, (pack_exception(error, with_outline=True),)


def strip_exception(data: bytes, on_kept: Callable[[], None]) -> bytes:
    """Reduce the output of `pack_exception` to the outlines of what a traceback shows. No code in it is run.

    An exception of release 0.5 that carries results cannot be separated from them. It stays whole, and `on_kept` is called.
    """
    sent: list[_Sent] = _InertUnpickler(data).load()
    stripped = [_Sent(b"", "", "", (), None, None, False, ())] * len(sent)
    waiting: list[int | None] = [0]
    while waiting:
        at = waiting.pop()
        if at is None or stripped[at].name:
            continue
        each = sent[at]
        if each.is_context_hidden:  # `raise ... from None` is the way to hide a message with a secret
            each = each._replace(context=None)
        if not each.outline and OUTCOMES.encode() in each.data:
            on_kept()
            stripped[at] = each
        else:
            stripped[at] = each._replace(data=b"", outline=each.outline or _outline_of_old(each))
        waiting += [*each.parts, each.cause, each.context]
    return pickle.dumps(stripped)


def allocate_exception(kind: type[BaseException], *args: Any) -> Any:
    """Return an instance of a class without running the user's constructor, or raise `TypeError`.

    A group needs its `args`. The default suits pydantic's ValidationError, which needs a title and a list.
    """
    allocators: list[Any] = [each.__new__ for each in kind.__mro__]
    for new in (each for each in allocators if isinstance(each, BuiltinFunctionType)):
        with suppress(Exception):  # the class needs another allocator
            return new(kind, *(args or ("", [])))
    raise TypeError(f"{kind.__qualname__} cannot be created without its constructor")


def copy_exception(error: BaseException) -> BaseException:
    """Return a shallow copy of an exception, with its traceback and chain, without calling its constructor."""
    kind = type(error)
    members = {} if isinstance(error, BaseExceptionGroup) else dict(_members(error))
    try:
        made = _Anatomy(kind, kind.__qualname__, error.args, vars(error), members).make(list(_parts(error)))
    except TypeError:  # an extension's class with its own allocator, such as pydantic's
        made = copy.copy(error)
    vars(made)["__notes__"] = list(getattr(error, "__notes__", ()))
    for link in ("__traceback__", "__cause__", "__context__", "__suppress_context__"):
        object.__setattr__(made, link, getattr(error, link))  # the class may be a frozen dataclass
    return made


def message_of(error: BaseException) -> str:
    """Return an exception's message, even if its `__str__` raises."""
    try:
        return str(error)
    except Exception as own:
        return f"(its __str__ raised {type(own).__name__})"


def chain_of(error: BaseException) -> Iterator[BaseException]:
    """Yield an exception and, recursively, its subexceptions, causes and contexts."""

    def following(each: BaseException) -> list[BaseException]:
        return [other for other in (*_parts(each), each.__cause__, each.__context__) if other is not None]

    return walk([error], following, id)


def _parts(error: BaseException) -> tuple[BaseException, ...]:
    return error.exceptions if isinstance(error, BaseExceptionGroup) else ()


# --- one exception ----------------------------------------------------------------------------------------


class Left:
    """A placeholder for an exception's attribute or argument that could not be pickled, or that a backup omits."""

    def __init__(self, kind: str, place: str = "the process of the task") -> None:
        self._kind = kind
        self._place = place

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(f"no {name!r}: the {self._kind} stayed in {self._place}; use it there")

    def __reduce__(self) -> tuple[Any, ...]:
        return Left, (self._kind, self._place)

    def __repr__(self) -> str:
        return f"<{self._kind}, left in {self._place}>"


class _Anatomy(NamedTuple):
    """The parts of an exception, from which it is rebuilt without calling its constructor."""

    kind: type[BaseException]
    name: str
    args: tuple[Any, ...]
    attributes: dict[str, Any]
    members: dict[str, Any]
    text: str | None = None

    def make(self, parts: list[BaseException], allocate: Callable[[Any], Any] | None = None) -> BaseException:
        """Rebuild the exception; `members` are the attributes that built-in classes keep outside of `__dict__`.

        Without `allocate`, an extension's class that has its own allocator raises `TypeError`.
        """
        kind = self.kind
        if self.name != kind.__qualname__ or self.text is not None:
            overrides = {} if self.text is None else {"__str__": lambda _, text=self.text: text}
            names = {"__module__": kind.__module__, "__qualname__": self.name}
            kind = type(self.name.rpartition(".")[2], (kind,), {**names, **overrides})
        builtin = next(each for each in kind.__mro__ if each.__module__ == "builtins")
        new: Any = builtin.__new__
        if issubclass(kind, BaseExceptionGroup):
            error = new(kind, self.args[0], parts)
        else:
            try:
                error = new(kind, *self.args)
                builtin.__init__(error, *self.args)  # type: ignore[misc]
            except Exception:  # a built-in class that does not accept its own `args`
                error = (allocate or new)(kind)
            object.__setattr__(error, "args", self.args)
        error.__dict__.update(self.attributes)
        for name, value in self.members.items():
            with suppress(AttributeError, TypeError):
                # A member of an OSError reads as None while it is unset. Once it is set, the message shows it.
                if getattr(error, name, self) is not value:
                    setattr(error, name, value)
        made: BaseException = error
        return made


def _packed(error: BaseException) -> bytes:
    """Serialize one exception without its chain. Return empty bytes if that is impossible."""
    is_http_error = _buffer_http_error(error)
    if not isinstance(error, BaseExceptionGroup) and not is_http_error:
        with suppress(Exception):
            data = dumps(error)
            if _is_same(error, unpack(data)):
                return data
    with suppress(Exception):
        anatomy = _anatomy_of(error)
        data = dumps(anatomy)
        trial = unpack(data).make(list(_parts(error)))
        if is_http_error:
            trial.close()  # avoids a ResourceWarning from Python 3.14 on
        if _is_same(error, trial):
            return data
        return dumps(anatomy._replace(text=message_of(error)))
    return b""


def _unpacked(sent: _Sent, parts: list[BaseException]) -> BaseException:
    try:
        found = unpack(sent.data or sent.outline)
        made: BaseException = found.make(parts) if isinstance(found, _Anatomy | _Outline) else found
        return made
    except Exception:
        return RemoteError(f"{sent.name}: {sent.text}", report=sent.text)


def _is_same(error: BaseException, other: BaseException) -> bool:
    return (
        type(error).__qualname__ == type(other).__qualname__
        and _ADDRESS.sub("", message_of(error)) == _ADDRESS.sub("", message_of(other))
        and error.__dict__.keys() == other.__dict__.keys()
        and _filled_members(error) == _filled_members(other)
    )


def _anatomy_of(error: BaseException) -> _Anatomy:
    kind = next(each for each in type(error).__mro__ if is_picklable(each))
    members: dict[str, Any] = {}
    if isinstance(error, BaseExceptionGroup):
        args: tuple[Any, ...] = (error.message,)
    else:
        args = tuple(map(_picklable, error.args))
        members = {name: _picklable(value) for name, value in _members(error)}
    attributes = {name: _picklable(value) for name, value in error.__dict__.items()}
    return _Anatomy(kind, type(error).__qualname__, args, attributes, members)


def _members(error: BaseException) -> Iterator[tuple[str, Any]]:
    """Yield the attributes that are kept in slots, such as `errno` of an OSError."""
    for kind in type(error).__mro__:
        for name, field in list(vars(kind).items()):
            # `obj` of an AttributeError is the user's data, which may be large.
            is_member = isinstance(field, MemberDescriptorType | GetSetDescriptorType)
            if is_member and name not in ("args", "obj") and name[:2] != "__" and hasattr(error, name):
                yield name, getattr(error, name)


def _filled_members(error: BaseException) -> set[str]:
    """Return the names of the members that are not None. tblib, which Dask installs, loses a SystemExit's code."""
    return {name for name, value in _members(error) if value is not None}


def _picklable(value: Any) -> Any:
    return value if is_picklable(value) else Left(type(value).__name__)


def _buffer_http_error(error: BaseException) -> bool:
    """If this is urllib's `HTTPError`, buffer the response body in it, as requests does, and return True.

    Such an error must not go through plain pickle, which calls the constructor and then sets the attributes,
    closing the file.
    """
    http = sys.modules.get("urllib.error")
    if http is None or not isinstance(error, http.HTTPError):
        return False
    if not isinstance(error.fp, io.BytesIO):
        body = b""
        with suppress(Exception):
            body = error.fp.read()
            if isinstance(body, str):  # some versions of Python use a StringIO for an empty response
                body = body.encode()
            error.close()
        args = error.url, error.code, error.msg, error.hdrs, io.BytesIO(body)
        http.HTTPError.__init__(error, *args)
        error.args = args
    return True


# --- outlines ---------------------------------------------------------------------------------------------


class _Outline(NamedTuple):
    """An `_Anatomy` without objects. Its class is the first of the pickles in `kinds` that the reader can use."""

    kinds: list[bytes]
    anatomy: _Anatomy
    text: str

    def make(self, parts: list[BaseException]) -> BaseException:
        """Rebuild the exception. If its class needs the missing objects for the message, a subclass supplies that."""
        for pickled in self.kinds:
            with suppress(Exception):  # it is not installed here, or is no class
                if issubclass(kind := unpack(pickled), BaseException):
                    return self._make_as(kind, parts)
        return self._make_as(self.anatomy.kind, parts)

    def _make_as(self, kind: type[BaseException], parts: list[BaseException]) -> BaseException:
        anatomy = self.anatomy._replace(kind=kind)
        error = anatomy.make(parts, allocate_exception)
        if message_of(error) != self.text:
            with suppress(Exception):  # the class is final; the task's report still has the message
                return anatomy._replace(text=self.text).make(parts, allocate_exception)
        return error


def _outline_of(error: BaseException) -> bytes:
    """Serialize an exception's class and notes, its numbers, and the strings that are part of its message, all masked."""
    message = message_of(error)
    text = mask_secrets(message)

    def is_kept(value: Any) -> bool:
        if type(value) is str:  # a traceback also shows the file and the line of a SyntaxError
            return value in text or isinstance(error, SyntaxError)
        return value is None or type(value) in (bool, int, float)

    def outline(value: Any) -> Any:
        if type(value) is str and len(value) <= len(message):  # a longer one is no part of the message
            value = mask_secrets(value)
        return value if is_kept(value) else Left(type(value).__name__, "the cluster that was backed up")

    with suppress(Exception):  # as in `_packed`, an exception may be broken in any way
        whole = {
            name: _picklable(value) for name, value in vars(error).items() if name in ("__notes__", OUTCOMES)
        }
        if isinstance(notes := whole.get("__notes__"), list):
            whole["__notes__"] = [mask_secrets(str(note)) for note in notes]
        if isinstance(error, TaskFailed):  # it has the class and the attributes of another; see `own_type`
            error = vars(error).get("_raised", error)
        kind = next(each for each in type(error).__mro__ if is_picklable(each))
        args = (error.message,) if isinstance(error, BaseExceptionGroup) else tuple(map(outline, error.args))
        attributes = {name: outline(value) for name, value in vars(error).items() if name != "__notes__"}
        members = {name: value for name, value in _members(error) if value is not None and is_kept(value)}
        anatomy = _Anatomy(Exception, type(error).__qualname__, args, attributes | whole, members)
        return dumps(_Outline([dumps(kind)], anatomy, text))
    return b""


def _outline_of_old(sent: _Sent) -> bytes:
    """Return an outline for an exception that was stored without one, as by release 0.5.

    Its pickle names its class before any other exception's, or the bases of a class that is pickled by value.
    """
    reader = _InertUnpickler(sent.data)
    with suppress(Exception):  # reading ends at the first object that needs a real class
        reader.load()
    return pickle.dumps(
        _Outline(reader.named, _Anatomy(Exception, sent.name, (sent.text,), {}, {}), sent.text)
    )


class _InertUnpickler(pickle.Unpickler):
    """Reads plain data and `_Sent`. It imports nothing, and lists a pickle of each other global in `named`."""

    def __init__(self, data: bytes) -> None:
        super().__init__(io.BytesIO(data))
        self.named: list[bytes] = []

    def find_class(self, module: str, name: str) -> Any:
        if module.startswith("agentflow.") and name in ("_Sent", "Place"):  # `Place` has had other modules
            return _Sent if name == "_Sent" else Place
        self.named.append(
            pickle.PROTO + b"\x04" + pickle.GLOBAL + f"{module}\n{name}\n".encode() + pickle.STOP
        )
        return lambda *_: None
