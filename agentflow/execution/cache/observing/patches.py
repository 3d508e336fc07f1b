"""Hooks functions of Python and of libraries while something needs that.

Invariant: a hooked function returns, raises, pickles and has a fingerprint as before.

A Python function is diverted, and a `Proxy` stands in for a native one; see `_util.diverting`.

A cluster that observes keeps the hooks while it is open, even if it is idle or uses processes, so that a reference to
`open` that the program takes meanwhile can be observed.
"""

from __future__ import annotations

import contextlib
import copyreg
import functools
import pkgutil
import sys
import types
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from typing import Any, Final, TypeAlias

from agentflow._util.diverting import (
    PLACEHOLDER,
    StandIn,
    divert,
    is_extension,
    original_of,
    rebind,
    with_placeholder_filled,
)
from agentflow._util.patching import Patches
from agentflow.errors.user_code import is_installed, module_of
from agentflow.execution.global_state.calls import listener
from agentflow.execution.global_state.threads import follow_threads
from agentflow.serialization.pickling import REDUCERS_BY_TYPE

Hook: TypeAlias = Callable[..., Any]
"""Takes the listener's observation and the arguments. It may return a decorator, to make the call itself."""


HookTable: TypeAlias = Mapping[str, Mapping[str, Hook]]
"""By module, and then by dotted names that are separated by spaces."""


_READS_CALLERS_VARIABLES: Final = "duckdb"
_CALL_PLACEHOLDER: Final = compile(f"{PLACEHOLDER!r}.__call__()", __file__, "eval")

_proxies: Final[dict[int, Proxy]] = {}
"""By the id of the original. They are kept, so that one that the program still holds works with the next cache too.

Any thread adds one with `setdefault`, and readers take a copy.
"""


class Hooks:
    """The hooks of this process. All are removed together, when the last holder has released them.

    Any thread may use it, and the lock of `Patches` guards its changes.

    Parameters
    ----------
    hooks : sequence of HookTable
    extras : mapping
        By module, a function that patches it in its own way.

    Attributes
    ----------
    uncacheable_reason : str
        The reason not to store any result, if a function could not be hooked.
    """

    def __init__(self, hooks: Sequence[HookTable], extras: Mapping[str, Callable[[Patches], None]]) -> None:
        self.uncacheable_reason = ""
        self._hooks: dict[str, dict[str, Hook]] = {}
        for table in hooks:
            for module, of_module in table.items():
                self._hooks.setdefault(module, {}).update(of_module)
        self._extras = extras
        self._patches = Patches()
        self._foreign: dict[tuple[str, str], Any] = {}
        """The hooked functions that may be another library's patches, by module and dotted name."""

    @property
    def may_vanish(self) -> bool:
        """Whether another library may remove a hook with its own patch. The next `hold` repairs that."""
        return bool(self._foreign)

    def hold(self, holder: Hashable) -> None:
        """Put the hooks in place, and keep them until `release`."""
        self._patches.hold(holder)
        try:
            follow_threads(self._patches)
            self._install(self._patches)
        except BaseException:
            self._patches.release(holder)
            raise

    def release(self, holder: Hashable, *, lingers: bool = False) -> None:
        """Remove the hooks unless something else holds them; if it `lingers`, only after a while."""
        if lingers:
            self._patches.linger(self)
        else:
            self._patches.release(self)
        self._patches.release(holder)

    @contextlib.contextmanager
    def held(self, *, lingers: bool = False) -> Iterator[None]:
        """Keep the hooks in place within a block, and then `release` them."""
        self.hold(holder := object())
        try:
            yield
        finally:
            self.release(holder, lingers=lingers)

    def _install(self, patches: Patches) -> None:
        """Hook the modules that are imported, and the others when they are, for as long as some patches last."""
        patch = types.MethodType(self._patch, patches)  # unlike a partial, it equals that of an earlier call
        patches.patch_modules(self._hooks, patch)
        for place, target in self._foreign.copy().items() if self._foreign else ():
            # A patch that was there before ours takes the hook with it when it is removed.
            if _find(*place)[1] is not target:
                patches.once(object(), patch, [place[0]])

    def _patch(self, patches: Patches, modules: list[str]) -> None:
        # Its first call imports modules, which a hook cannot while a task imports them.
        is_installed(__file__)
        patches.undo_later(_remove_proxies, _remove_proxies)
        patches.undo_later(self, self._reset)
        proxies: dict[int, Proxy] = {}
        for name in modules:
            try:
                for paths, hook in self._hooks[name].items():
                    for path in paths.split():
                        _hook(patches, name, path, hook, proxies)
                if name in self._extras:
                    patches.once((self, name), self._extras[name], patches)
            except (AttributeError, TypeError) as error:  # as for a class that has become immutable
                self.uncacheable_reason = (
                    f"this version of {name} cannot be observed ({error}); upgrade agentflow"
                )
        if proxies:
            rebind(proxies)
        # Only now may other threads see that nothing is left to hook.
        for name in modules:
            is_fake = not isinstance(sys.modules.get(name), types.ModuleType)  # as under pyfakefs
            for path in " ".join(self._hooks[name]).split():
                if _is_foreign(target := _find(name, path)[1], name) or is_fake:
                    self._foreign[name, path] = target
                else:
                    self._foreign.pop((name, path), None)

    def _reset(self) -> None:
        self.uncacheable_reason = ""
        self._foreign.clear()


def _hook(patches: Patches, module: str, path: str, hook: Hook, proxies: dict[int, Proxy]) -> None:
    """Hook one function. Add its `Proxy` to `proxies` if that has yet to replace it in the variables of modules."""
    owner, target = _find(module, path)
    if target is None:  # this version does not have it, so nothing calls it
        return
    if type(target) is types.FunctionType:
        patches.once(target, divert, patches, target, functools.partial(_choose, hook))
        return
    proxy = _proxy_of(target, f"{module}:{path}")
    proxy.hook = hook
    if "." in path:
        patches.set_attribute(owner, path.rpartition(".")[2], proxy)
        return
    proxies[id(target)] = proxy
    if is_extension(vars(owner)) and not isinstance(target, type):  # `rebind` leaves such a module alone
        patches.set_attribute(owner, path, proxy)
    if not isinstance(target, type) and (kind := type(target)) not in copyreg.dispatch_table:
        patches.undo_later((copyreg, kind), _unregister, kind)
        copyreg.pickle(kind, _reduce_native)


def _remove_proxies() -> None:
    rebind({id(proxy): proxy.__wrapped__ for proxy in list(_proxies.values())})


def _find(module: str, path: str) -> tuple[Any, Any]:
    """Return the module or class of a dotted name, and the function that is there below our own patches, or None."""
    kind, _, name = path.rpartition(".")
    owner: Any = sys.modules.get(module)
    owner = getattr(owner, "__dict__", {}).get(kind) if kind else owner
    target = original_of(getattr(owner, "__dict__", {}).get(name))
    return owner, target.__func__ if type(target) is staticmethod else target


def _is_foreign(target: Any, module: str) -> bool:
    """Return whether a function is neither native nor defined in the package of this module."""
    if type(target) is types.FunctionType:
        return str(target.__globals__.get("__name__")).partition(".")[0] != module.partition(".")[0]
    # Mocks and other proxies have a class that can be imported, unlike the functions of Cython and pybind11.
    home = getattr(sys.modules.get(str(type(target).__module__)), "__file__", None)
    return home is not None


def _choose(hook: Hook | None, original: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    """Report a call, and return the function that makes it."""
    if (observation := listener.get()) is None or hook is None:
        return original
    decorate = observation.notice(hook, args, kwargs)
    return original if decorate is None else decorate(original)


class Proxy(StandIn):
    """Stands for a native function or class, and equals it, so that `os.stat in os.supports_fd` holds."""

    def __init__(self, original: Any, address: str) -> None:
        functools.update_wrapper(self, original, updated=())
        self.hook: Hook | None = None
        self._address = address
        self._needs_caller = address.startswith(_READS_CALLERS_VARIABLES)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        """Call the wrapped function, or what the hook chooses in its place."""
        __tracebackhide__ = True
        call = _choose(self.hook, self.__wrapped__, args, kwargs)
        if not self._needs_caller:
            return call(*args, **kwargs)
        # A query may name a DataFrame of the calling frame, so it is made from a frame with the same variables.
        frame = sys._getframe(1)
        while frame.f_back and module_of(frame).split(".")[0] == _READS_CALLERS_VARIABLES:
            frame = frame.f_back
        code = with_placeholder_filled(_CALL_PLACEHOLDER, functools.partial(call, *args, **kwargs))
        return eval(code, frame.f_globals, dict(frame.f_locals))

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        # pyfakefs replaces only what `inspect` takes for a function, and the rest would change real files.
        return Proxy if isinstance(self.__wrapped__, type) else type(self.__wrapped__)

    def __get__(self, instance: Any, owner: Any = None) -> Any:
        binds = instance is not None and hasattr(type(self.__wrapped__), "__get__")
        return types.MethodType(self, instance) if binds else self

    def __getattr__(self, name: str) -> Any:
        return getattr(self.__wrapped__, name)

    def __eq__(self, other: object) -> bool:
        return original_of(other) is self.__wrapped__

    def __hash__(self) -> int:
        return hash(self.__wrapped__)

    def __instancecheck__(self, instance: Any) -> bool:
        return isinstance(instance, self.__wrapped__)

    def __subclasscheck__(self, subclass: Any) -> bool:
        return issubclass(original_of(subclass), self.__wrapped__)

    def __mro_entries__(self, bases: Any) -> tuple[Any]:
        return (self.__wrapped__,)

    def __or__(self, other: Any) -> Any:
        return self.__wrapped__ | original_of(other)

    def __ror__(self, other: Any) -> Any:
        return original_of(other) | self.__wrapped__

    def __reduce__(self) -> tuple[Any, ...]:
        return pkgutil.resolve_name, (self._address,)  # the reader may not have agentflow

    def __repr__(self) -> str:
        return repr(self.__wrapped__)


def hooked_natives() -> list[Any]:
    """List the native functions for which `bypasses_hook` holds."""
    return [proxy.__wrapped__ for proxy in list(_proxies.values()) if bypasses_hook(proxy.__wrapped__)]


def bypasses_hook(thing: Any) -> bool:
    """Return whether this is a native function that has a `Proxy`, as one in a dict from before the patches is."""
    return id(thing) in _proxies and not isinstance(thing, type)


def _proxy_of(original: Any, address: str) -> Proxy:
    return _proxies.setdefault(id(original), Proxy(original, address))


def _proxy_at(address: str) -> Proxy:
    """Unpickle a proxy. A worker's first call arrives before its patches. Stored runs refer to this function by name."""
    return _proxy_of(original_of(pkgutil.resolve_name(address)), address)


REDUCERS_BY_TYPE[Proxy] = lambda proxy: (_proxy_at, (proxy._address,))


def _reduce_native(fn: Any) -> Any:
    """Pickle an original as its proxy if its name leads there. Pickle would refuse it otherwise."""
    proxy = _proxies.get(id(fn))
    is_replaced = proxy is not None and (
        "." in fn.__qualname__ or getattr(sys.modules.get(fn.__module__), fn.__name__, None) is not fn
    )
    return (proxy if is_replaced else fn).__reduce__()


def _unregister(kind: type) -> None:
    if copyreg.dispatch_table.get(kind) is _reduce_native:
        del copyreg.dispatch_table[kind]
