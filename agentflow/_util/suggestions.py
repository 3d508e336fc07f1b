"""Suggests agentflow's name for an attribute or argument that other libraries call differently.

A name gets a suggestion only if it has one clear equivalent. The error remains an `AttributeError` or
`TypeError`, so `hasattr` works as usual.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, ClassVar, Final, ParamSpec, TypeVar

_P = ParamSpec("_P")
_R = TypeVar("_R")


def suggestion_table(suggestions: Mapping[str, str]) -> dict[str, str]:
    """Invert a mapping from each suggestion to its space-separated foreign names.

    Examples
    --------
    >>> suggestion_table({"kill(node)": "crash stop_node"})
    {'crash': 'kill(node)', 'stop_node': 'kill(node)'}
    """
    return {name: suggestion for suggestion, names in suggestions.items() for name in names.split()}


class SuggestsNames:
    """Adds a suggestion to the `AttributeError` for a known foreign name.

    Examples
    --------
    >>> class Box(SuggestsNames):
    ...     _suggestions = suggestion_table({"add(thing)": "append push"})
    >>> Box().push
    Traceback (most recent call last):
    ...
    AttributeError: 'Box' object has no attribute 'push'; use add(thing)
    """

    __slots__ = ()

    _suggestions: ClassVar[Mapping[str, str]] = {}

    def _suggestion_for(self, name: str) -> str:
        """Return the suggestion for a name, or an empty string."""
        return self._suggestions.get(name, "")

    if not TYPE_CHECKING:  # a type checker would accept every attribute

        def __getattr__(self, name: str) -> Any:
            kind = type(self)
            if name[:1] != "_" and hasattr(kind, name):
                # The attribute exists, but its getter raised AttributeError. Report that error instead.
                return object.__getattribute__(self, name)
            message = f"{kind.__name__!r} object has no attribute {name!r}"
            if name[:1] != "_" and (suggestions := self._suggestion_for(name)):
                raise AttributeError(f"{message}; use {suggestions}")
            raise AttributeError(message, name=name, obj=self)


def unexpected(called: str, name: str, suggestions: Mapping[str, str]) -> TypeError:
    """Return the `TypeError` for an unknown keyword argument, with a suggestion if there is one."""
    advice = f"; use {suggestions[name]}" if name in suggestions else ""
    return TypeError(f"{called}() got an unexpected keyword argument {name!r}{advice}")


def suggests_arguments(suggestions: Mapping[str, str]) -> Callable[[Callable[_P, _R]], Callable[_P, _R]]:
    """Decorate a function or an `__init__` to suggest a replacement for a known foreign keyword argument.

    Examples
    --------
    >>> class Box:
    ...     @suggests_arguments(suggestion_table({"size=": "length"}))
    ...     def __init__(self, size: int) -> None: ...
    >>> Box(length=3)
    Traceback (most recent call last):
    ...
    TypeError: Box() got an unexpected keyword argument 'length'; use size=
    """

    def decorate(init: Callable[_P, _R]) -> Callable[_P, _R]:
        @functools.wraps(init)
        def checked(*args: _P.args, **kwargs: _P.kwargs) -> _R:
            for name in kwargs:
                if name in suggestions:
                    raise unexpected(init.__qualname__.removesuffix(".__init__"), name, suggestions)
            return init(*args, **kwargs)

        return checked

    return decorate


OF_PACKAGE: Final = suggestion_table(
    {
        "always": "invariant",
        "agents, as in cluster.agent('counter')": "actor Actor agent Agent",
        "Backoff": "RetryPolicy ExponentialBackoff",
        "Cluster": "Celery Client LocalCluster Pool ProcessPoolExecutor ThreadPoolExecutor init",
        "cluster.as_executor()": "Executor get_executor",
        "cluster.map(function, items)": "Parallel parmap pmap starmap",
        "cluster.schedule(work, cron='0 6 * * *')": "cron CronSchedule crontab every IntervalSchedule Schedule schedule",
        "cluster.submit(function, *arguments)": "compute remote run submit",
        "connect": "attach",
        "current_task()": "get_current_task get_run_context get_task_instance",
        "NotYet": "PokeReturnValue Reschedule Retry Sensor sensor TryAgain",
        "run.result(), or [run.result() for run in runs]": "gather get",
        "run.wait(), or next(af.as_completed(runs)) for the first of several": "wait",
        "cluster.submit(lambda: value), whose run is an argument of other calls": "put scatter",
        "Run": "AsyncResult Future ObjectRef",
        "shell(command)": "bash BashOperator command ShellOperation system",
        "TaskSkipped": "AirflowSkipException Skip SkipTask",
        "Workflow, whose add(function, *arguments) gives a handle": (
            "chain chord DAG dag delayed Flow flow Graph group Pipeline shared_task signature Task task"
        ),
        "explore": "model_check modelcheck check_model",
        "linearizable": "linearizability",
        "Simulation": "Sim Simulator simulate simulator",
        "a class of your own with callbacks; it needs no base class": "Node Process Protocol",
    }
)
"""Suggestions for attributes of the `agentflow` package."""
