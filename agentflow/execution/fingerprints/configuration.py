"""Separates the configuration of a library's object from the state that changes when it is used.

A client has an address, headers and credentials, which decide its answers, and open connections, timeouts and
retries, which do not. Most rules here are about the parts that clients are built from, so a client that is made of such
parts needs none.

Invariant: an attribute counts unless a rule leaves it out. One that a new version of a library adds can cause a miss,
but no stale result. For anything else the user has `cache_key`.
"""

from __future__ import annotations

import fnmatch
import functools
import inspect
import json
import re
import weakref
from collections.abc import Callable
from typing import Any, Final, TypeAlias

from agentflow.execution.reach.local_code import is_local
from agentflow.introspection.slots import slots_of

_Rule: TypeAlias = tuple[str, ...] | Callable[[Any], tuple[Any, ...] | None]
"""The attributes that do not count, or a function that returns the parts that do."""

_Filters: TypeAlias = dict[str, Callable[[Any], Any] | None]
"""By the name of an attribute, a function that returns what counts of it; None if nothing does."""

_LOGIN: Final = re.compile(
    "sess|sid|auth|token|jwt|log_?in|logged|user|account|identity|remember", re.IGNORECASE
)
_first_logins: Final[weakref.WeakKeyDictionary[Any, list[Any]]] = weakref.WeakKeyDictionary()
"""The places of each client's `login_cookies`. Any thread adds to it, in single operations."""


def configuration_of(value: Any) -> tuple[Any, ...] | None:
    """Return the parts of an object that using it does not change, or None if no rule applies."""
    kind = type(value)
    base = _installed_base(kind)
    rule = _rule_for(base)
    if isinstance(rule, tuple):
        may_have_own_slots = base is not kind and list(slots_of(kind))
        return None if may_have_own_slots else _attributes_except(value, rule)
    # A function would not see what the user's subclass adds.
    return rule(value) if rule and base is kind else None


def client_parts(kind: type, parts: tuple[Any, ...]) -> tuple[Any, ...] | None:
    """Return the `parts_of` a client without its timeouts, its retries and the cookies of servers; None for other objects."""
    filters = _filters_for(_installed_base(kind))
    return None if filters is None else _filtered(parts, filters)


def _filtered(part: Any, filters: _Filters) -> Any:
    """Filter the attributes among some parts: pairs of a name and a value, or the dict of a pickled state."""
    if type(part) is dict:
        part = tuple(part.items())
    if type(part) is not tuple:
        return part
    if len(part) != 2 or type(part[0]) is not str:
        return tuple(_filtered(item, filters) for item in part)
    name, value = part
    if name not in filters:
        return part
    select = filters[name]
    return name, select and select(value)


def without_derived(value: Any, parts: tuple[Any, ...]) -> tuple[Any, ...] | None:
    """Return the `parts_of` an object without what its library has added, or None if no rule applies."""
    names = _derived_in(_installed_base(type(value)))
    if "id" in names and (value.id is None or "id" in getattr(value, "model_fields_set", names)):
        return None  # the id was not generated
    return without_attributes(parts, names) if names else None


def without_attributes(part: Any, names: tuple[str, ...]) -> Any:
    """Drop attributes from a pickled state, and from the pairs that the user's subclass adds to that."""
    if type(part) is tuple and not _attribute_name(part):
        return tuple(without_attributes(item, names) for item in part if _attribute_name(item) not in names)
    if type(part) is not dict:
        return part
    if "__dict__" in part:  # the state of a pydantic model
        return part | {"__dict__": without_attributes(part["__dict__"], names)}
    return {name: value for name, value in part.copy().items() if name not in names}


def _attribute_name(part: Any) -> str:
    is_pair = type(part) is tuple and len(part) == 2 and type(part[0]) is str
    return part[0] if is_pair else ""


def named_class(kind: type) -> type:
    """Return the class that counts for an object. boto3 generates one for each client, which its parts identify."""
    return kind.__mro__[-2] if kind.__module__ == "botocore.client" and _rule_for(kind) else kind


def cookies_given(jar: Any) -> tuple[Any, ...]:
    """Return the cookies that the program has put into a jar. Those that a server sent are the state of the service."""
    with jar._cookies_lock:
        return tuple(
            (cookie.domain, cookie.path, cookie.name, cookie.value)
            for cookie in jar
            # A jar gives a server's cookie the host as an unspecified domain, or else a domain with a leading dot.
            if not cookie.domain
            or (cookie.domain_specified and not cookie.domain.startswith("."))
            # These are the defaults of `cookies.set` in requests and httpx.
            or (cookie.domain_initial_dot and cookie.discard and cookie._rest == {"HttpOnly": None})
        )


def login_cookies(client: Any) -> tuple[Any, ...]:
    """Return the cookies that may say who is logged in, among those that a client had before any task used it."""
    cookies = vars(client).get("cookies", vars(client).get("_cookies"))
    if (jar := getattr(cookies, "jar", cookies)) is None:
        return ()
    with jar._cookies_lock:
        logins = (cookie for cookie in jar if _LOGIN.search(cookie.name))
        found = {(login.domain, login.path, login.name): login.value for login in logins}
    return tuple((place, found.get(place)) for place in _first_logins.setdefault(client, sorted(found)))


def part_used(value: Any, attribute: str) -> Any:
    """Return as much of an object as can affect the result of code that uses only this attribute."""
    kind: type = type(value)
    if kind.__module__ == "builtins":
        return value
    if attribute in _OUTPUT_METHODS and any(_matches(kind, pattern) for pattern in _DISPLAYS):
        return None
    if attribute in _SEARCH_RESULTS and _matches(kind, "sklearn.*.BaseSearchCV"):
        return kind, _attributes_except(value, ("cv_results_", "refit_time_"))  # they hold durations
    return value


@functools.lru_cache(1024)
def _rule_for(kind: type) -> _Rule | None:
    return next((rule for pattern, rule in _RULES.items() if _matches(kind, pattern)), None)


@functools.lru_cache(1024)
def _filters_for(kind: type) -> _Filters | None:
    return next((filters for pattern, filters in _CLIENTS.items() if _matches(kind, pattern)), None)


@functools.lru_cache(1024)
def _derived_in(kind: type) -> tuple[str, ...]:
    return next((names for pattern, names in _DERIVED.items() if _matches(kind, pattern)), ())


def _installed_base(kind: type) -> type:
    return next(base for base in kind.__mro__ if not is_local(base.__module__))


def _matches(kind: type, pattern: str) -> bool:
    """Return whether a class belongs to a library, and has or inherits such a name."""
    return not is_local(kind.__module__) and any(
        fnmatch.fnmatchcase(f"{base.__module__}.{base.__name__}", pattern) for base in kind.__mro__
    )


def _attributes_except(value: Any, names: tuple[str, ...]) -> tuple[Any, ...]:
    """Return the other attributes of an object, without the views of itself that its library makes on first use."""

    def is_view(name: str, attribute: Any) -> bool:
        maker = getattr(type(value), name, None)
        if type(maker) is not functools.cached_property or is_local(module := maker.func.__module__):
            return False
        return type(attribute).__module__.partition(".")[0] == module.partition(".")[0]

    # The copy is atomic; a task may be adding an attribute.
    return tuple(pair for pair in vars(value).copy().items() if pair[0] not in names and not is_view(*pair))


def _custom_adapters(adapters: Any) -> Any:
    """Leave out the adapters of a session if all are the usual one, which is mounted only for its retries and pool size."""
    are_usual = all(type(adapter).__module__ == "requests.adapters" for adapter in adapters.values())
    return None if are_usual else adapters


def _pool_options(options: dict[str, Any]) -> tuple[Any, ...]:
    """Leave out the timeout and the retries of urllib3, except that those also decide whether it follows a redirect."""
    retries = options.get("retries")
    limits = getattr(retries, "total", retries), getattr(retries, "redirect", None)
    return 0 in limits, {name: value for name, value in options.items() if name not in ("timeout", "retries")}


def _aws_client(client: Any) -> tuple[Any, ...] | None:
    meta, credentials = client.meta, client._request_signer._credentials
    # Reading the property `access_key` of temporary credentials would fetch them.
    held = {} if credentials is None else vars(credentials)
    identity = held.get("access_key") or held.get("_access_key")
    if credentials is not None and identity is None:
        return None
    return meta.service_model.service_name, meta.endpoint_url, meta.region_name, identity


def _engine(engine: Any) -> tuple[Any, ...] | None:
    url, connect = engine.url, engine.pool._creator
    if not str(getattr(connect, "__module__", "")).startswith("sqlalchemy."):
        return None  # the URL does not say where `creator=` connects to
    backend, file = url.get_backend_name(), url.database or ":memory:"
    if backend == "duckdb" or (backend == "sqlite" and file.startswith((":memory:", "file:"))):
        return None  # the data may be inside the connection
    arguments = dict(inspect.getclosurevars(connect).nonlocals["cparams"])
    arguments.pop("context", None)  # the type adapters of psycopg
    events = (*engine.pool.dispatch.connect, *engine.dispatch.before_cursor_execute)
    listeners = [listener for listener in events if is_local(getattr(listener, "__module__", None))]
    address = url.render_as_string(hide_password=False)
    return address, arguments, dict(engine.get_execution_options()), listeners


def _neighbour_tree(tree: Any) -> tuple[Any, ...]:
    """Leave out the integers of the state: they count queries, or follow from the arrays."""
    return tuple(part for part in tree.__getstate__() if type(part) is not int)


def _tokenizer(tokenizer: Any) -> tuple[Any, ...] | None:
    """Leave out the truncation and padding of the native tokenizer: each call sets them from its arguments."""
    if (native := vars(tokenizer).get("_tokenizer")) is None:
        return None
    settings = json.loads(native.to_str()) | {"truncation": None, "padding": None}
    return json.dumps(settings), _attributes_except(tokenizer, ("_tokenizer", "deprecation_warnings"))


def _sentence_module(module: Any) -> tuple[Any, ...] | None:
    """Leave out the mode, which the first `encode` changes. The layers inside, which act on it, have their own."""
    is_module = "_parameters" in getattr(module, "__dict__", ())
    return _attributes_except(module, ("training",)) if is_module else None


def _compiled(function: Any) -> tuple[Any, ...]:
    declared = () if function._can_compile else tuple(map(str, function.nopython_signatures))
    return function.py_func, function.targetoptions, str(function.locals), declared


_RULES: Final[dict[str, _Rule]] = {
    # The standard library
    "http.cookiejar.CookieJar": ("_now",),
    "http.cookiejar.CookiePolicy": ("_now",),
    "ssl.SSLContext": lambda context: (int(context.verify_mode), context.check_hostname),
    "threading.Semaphore": lambda _: (),
    "asyncio.locks.Semaphore": lambda _: (),
    "asyncio.locks.Lock": lambda _: (),
    "concurrent.futures.thread.ThreadPoolExecutor": ("_work_queue", "_threads", "_thread_name_prefix"),
    # Clients
    "urllib3.*.PoolManager": ("pools",),
    "httpcore*.*ConnectionPool": ("_connections", "_requests", "_network_backend"),
    "httpx*.BaseClient": ("_state",),
    "*._base_client.BaseClient": ("_platform", "_lazy_tracer"),  # of OpenAI, Anthropic and others
    "botocore.client.BaseClient": _aws_client,
    "sqlalchemy.*.Engine": _engine,
    "tenacity.BaseRetrying": ("_local",),
    "loguru.*.Logger": ("_core",),
    # Objects with caches, counters or addresses inside
    "networkx.*.Graph": ("__networkx_cache__",),
    "sklearn.*._VectorizerMixin": ("_stop_words_id",),
    "sklearn.neighbors.*.BinaryTree*": _neighbour_tree,
    "numba.*.Dispatcher": _compiled,
    "transformers.*.PreTrainedTokenizerBase": _tokenizer,
    "sentence_transformers.*": _sentence_module,
}
"""By a pattern for the name of a class or of one of its bases."""

_CLIENTS: Final[dict[str, _Filters]] = {
    "requests.*.Session": {"cookies": cookies_given, "adapters": _custom_adapters},
    "requests.*.HTTPAdapter": {"timeout": None, "max_retries": None},
    "urllib3.*.PoolManager": {"connection_pool_kw": _pool_options},
    "httpcore*.*ConnectionPool": {"_retries": None},
    "httpx*.BaseClient": {"_timeout": None, "_cookies": lambda cookies: cookies_given(cookies.jar)},
    "*._base_client.BaseClient": {"timeout": None, "max_retries": None},
}
"""By the same patterns. They are not among `_RULES`, because results and the keys of agentflow 0.5 have whole clients."""

_DERIVED: Final = {
    "langchain_core.*.BaseMessage": ("id",),  # a random one, which `==` ignores too
    "langchain_core.*.RunnableLambda": ("deps",),
    "langchain_core.*.Serializable": ("_serialized", "_injected_args_keys"),
    "langgraph.*.PregelNode": ("flat_writers", "node", "input_cache_key"),
    "*._resource.*APIResource": ("with_raw_response", "with_streaming_response"),  # of OpenAI and others
    "transformers.*.Pipeline": ("call_count",),
}
"""By the same patterns, the attributes that a library adds or changes in use. The keys of earlier releases have them."""

_DISPLAYS: Final = ("tqdm.std.tqdm", "rich.console.Console", "rich.progress.Progress", "structlog.*Logger*")
_OUTPUT_METHODS: Final = frozenset(
    {
        *("update", "advance", "refresh", "set_description", "set_postfix", "set_postfix_str"),
        *("write", "print", "log", "debug", "info", "warning", "error", "exception", "critical"),
    }
)
_SEARCH_RESULTS: Final = frozenset(
    {
        *("predict", "predict_proba", "decision_function", "transform", "score"),
        *("best_estimator_", "best_params_", "best_score_", "classes_"),
    }
)
