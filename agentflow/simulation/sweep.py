"""One scenario under many seeds, in many processes, with one row for each seed.

Law: a row depends on the scenario and its seed alone, not on the process, nor on the seeds before it.
"""

from __future__ import annotations

import functools
import gc
import math
import os
import time
import warnings
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from operator import attrgetter
from typing import TYPE_CHECKING, Any, TypeAlias

import msgspec

from agentflow._util.garbage import gc_paused
from agentflow._util.tracebacks import level_of_caller, text_of
from agentflow.check import Property, State, Verdict
from agentflow.check.properties import checked_properties
from agentflow.core.raft.events import LEADER
from agentflow.core.record import without_messages
from agentflow.errors import InvalidConfig, InvariantViolated
from agentflow.observe.tables.elections import candidacies
from agentflow.runtime.callback_guard import CallbackGuard
from agentflow.runtime.nemesis import landed
from agentflow.simulation.in_processes import in_processes

if TYPE_CHECKING:
    import pandas as pd

    from agentflow.simulation.simulation import Simulation

__all__ = ["Trial", "sweep", "trials", "try_seed"]

CHUNK = 8
"""Seeds a process is given at once."""

Measure: TypeAlias = Callable[["Simulation"], Mapping[str, Any]]
"""Reads numbers from a finished simulation."""


class Trial(msgspec.Struct):
    """What came of one seed.

    Parameters
    ----------
    seed : int
        The seed.
    verdict : str
        `ok`, `violated`, `unknown`, or `error` where the run itself raised.
    violated : str
        The promises that were broken, with commas between them.
    explanation : str
        What happened.
    first_bad, first_bad_s : int, float
        Number and time of the event that broke the first of them; -1 and nan if none did.
    messages, delivered : int
        Messages sent, and those that arrived.
    elections : int
        Elections won.
    leader_s : float
        When the first leader was elected; nan if none was.
    commits : int
        The highest index committed.
    operations : int
        Questions of clients about keys that were answered.
    tasks : int
        Attempts that were begun.
    events : int
        Records of the trace.
    virtual_s, wall_s : float
        How long it was, and how long it took.
    landed : dict
        Faults that had an effect, by kind.
    line : str
        What makes a run again that broke something.
    """

    seed: int
    verdict: str = "ok"
    violated: str = ""
    explanation: str = ""
    first_bad: int = -1
    first_bad_s: float = math.nan
    messages: int = 0
    delivered: int = 0
    elections: int = 0
    leader_s: float = math.nan
    commits: int = 0
    operations: int = 0
    tasks: int = 0
    events: int = 0
    virtual_s: float = 0.0
    wall_s: float = 0.0
    landed: dict[str, int] = msgspec.field(default_factory=dict)
    line: str = ""

    @property
    def failed(self) -> bool:
        """Whether a promise is broken, or the run did not get to its end."""
        return self.verdict in ("violated", "error")


class MeasuredTrial(Trial):
    """One of which something was measured: numbers by name."""

    measured: dict[str, Any] = msgspec.field(default_factory=dict)


def try_seed(
    scenario: Callable[[int], Simulation],
    seed: int,
    properties: Sequence[Property] = (),
    measure: Measure | None = None,
) -> Trial:
    """Run a scenario with a seed, and judge it.

    Parameters
    ----------
    scenario : callable
        Takes a seed; gives the simulation that it made and ran.
    seed : int
        The seed.
    properties : sequence of Property
        What must hold beside everything that is always judged.
    measure : callable, optional
        Takes the finished simulation, and returns numbers by name.
    """
    began = time.perf_counter()
    trial = Trial(seed) if measure is None else MeasuredTrial(seed)
    done: Simulation | None = None
    # The objects of a run live until its end, and then go together: looking for those that went before
    # costs a fifth of the time.
    with gc_paused():
        try:
            done = _run(scenario, trial, properties)
        except InvariantViolated as error:
            verdict = getattr(error, "verdict", None)
            trial.verdict, trial.violated, trial.explanation = "violated", type(error).__name__, str(error)
            if isinstance(verdict, Verdict):
                _blame(trial, verdict)
        except Exception as error:
            trial.verdict, trial.violated = "error", type(error).__name__
            trial.explanation = f"{type(error).__name__}: {error}\n{text_of(error).strip()}"
        finally:
            # What was made while nobody collected is all of the youngest generation, and of no other.
            gc.collect(0)
    trial.wall_s = time.perf_counter() - began
    if measure is not None and done is not None and isinstance(trial, MeasuredTrial):
        trial.measured = _checked_measures(measure(done))  # its errors are no run's, so they end the sweep
    return trial


def _run(
    scenario: Callable[[int], Simulation], trial: Trial, properties: Sequence[Property]
) -> Simulation | None:
    """Fill in a trial; return the simulation if it is needed still."""
    sim = scenario(trial.seed)
    if not hasattr(sim, "check"):
        raise InvalidConfig(
            f"the scenario returned {sim!r}; let it return the simulation that it ran", field="scenario"
        )
    verdict = sim.check(*properties)
    trial.verdict, trial.explanation = str(verdict.outcome), verdict.explanation
    trial.virtual_s = sim.now
    if verdict.is_violated:
        _blame(trial, verdict)
    _count(sim, trial)
    return sim if isinstance(trial, MeasuredTrial) else None


def _checked_measures(measured: Any) -> dict[str, Any]:
    """Refuse what makes no columns beside those that are there."""
    if not isinstance(measured, Mapping) or not all(isinstance(name, str) for name in measured):
        raise InvalidConfig(
            f"measure returned {measured!r}; let it return numbers by name, as in {{'delays': 4}}",
            field="measure",
        )
    if taken := measured.keys() & set(Trial.__struct_fields__):
        raise InvalidConfig(
            f"there is a column {min(taken)!r} already; name the measure otherwise", field="measure"
        )
    return dict(measured)


def _blame(trial: Trial, verdict: Verdict) -> None:
    trial.violated = ", ".join(sorted({part.promise for part in verdict.violations()}))
    trial.explanation = verdict.explanation
    trial.line = verdict.reproduction.line if verdict.reproduction else ""
    trial.first_bad = getattr(verdict.first_bad, "seq", -1)
    trial.first_bad_s = getattr(verdict.first_bad, "time", math.nan)


def _count(sim: Simulation, trial: Trial) -> None:
    records = list(sim.trace)
    kinds = Counter(map(attrgetter("kind"), records))
    told = without_messages(records)
    trial.commits = max(
        (getattr(each.payload, "index", 0) for each in told if each.kind == "commit"), default=0
    )
    led = (
        each.time for each in told if each.kind == "role" and getattr(each.payload, "role", None) is LEADER
    )
    trial.leader_s = next(led, math.nan)
    trial.messages = kinds["send"] + kinds["echo"]
    trial.delivered, trial.operations = kinds["deliver"], kinds["return"]
    trial.tasks = sum(len(each.payload) for each in told if each.kind == "execute")
    trial.events = len(records)
    trial.elections = sum(each.outcome == "won" for each in candidacies(told))
    trial.landed = landed(records)


def trials(
    scenario: Callable[[int], Simulation],
    seeds: Iterable[int],
    *,
    processes: int | None = None,
    properties: Sequence[Property] = (),
    measure: Measure | None = None,
) -> Generator[Trial, None, None]:
    """Try many seeds; give what came of each as soon as it is known.

    Parameters
    ----------
    scenario : callable
        As for `try_seed`. Functions from a cell go to other processes too.
    seeds : iterable of int
        The seeds.
    processes : int, optional
        How many processes; 1 means this one. By default as many as there are processors.
    properties, measure
        As for `try_seed`.
    """
    count = (os.cpu_count() or 1) if processes is None else processes
    if count < 1:
        raise InvalidConfig(f"processes must be a whole number ≥ 1, not {processes!r}", field="processes")
    if count == 1:
        yield from _each(scenario, properties, measure, seeds)
        return
    order = list(seeds)
    chunks = [order[at : at + CHUNK] for at in range(0, len(order), CHUNK)]
    for _, some in in_processes(functools.partial(_several, scenario, properties, measure), chunks, count):
        yield from some


def _several(
    scenario: Callable[[int], Simulation],
    properties: Sequence[Property],
    measure: Measure | None,
    seeds: Sequence[int],
) -> list[Trial]:
    return list(_each(scenario, properties, measure, seeds))


def _each(
    scenario: Callable[[int], Simulation],
    properties: Sequence[Property],
    measure: Measure | None,
    seeds: Iterable[int],
) -> Generator[Trial, None, None]:
    """Try seeds with one guard, so that an endless callback does not take its full time limit for every seed."""
    guard = CallbackGuard()
    for seed in seeds:
        with guard.shared():
            trial = try_seed(scenario, seed, properties, measure)
        yield trial


def sweep(
    scenario: Callable[[int], Simulation],
    seeds: Iterable[int] = range(100),
    *,
    processes: int = 1,
    properties: Iterable[Property | Callable[[State], Any]] = (),
    measure: Measure | None = None,
) -> pd.DataFrame:
    """Run a scenario under many seeds; give a table with a row for each, in their order.

    Parameters
    ----------
    scenario : callable
        Takes a seed; gives the simulation that it made and ran. It is judged with `check()`.
    seeds : iterable of int
        The seeds.
    processes : int
        How many processes share the work.
    properties : iterable of Property
        What else must hold in every run, as for `Simulation.check`.
    measure : callable, optional
        Takes each finished simulation and returns numbers by name, which become columns.

    Returns
    -------
    DataFrame
        The fields of `Trial` as columns, and what was measured. A row's run is `scenario(row.seed)`, and the place to look at
        `.rewind(to=row.first_bad_s)`.

    Examples
    --------
    >>> from agentflow import Simulation
    >>> table = sweep(lambda seed: Simulation(masters=3, seed=seed).run_for(10), seeds=range(3))
    >>> list(table.verdict), bool(table.leader_s.between(2, 6).all())
    (['ok', 'ok', 'ok'], True)
    """
    import pandas as pd

    if not callable(scenario):
        raise InvalidConfig(
            f"{scenario!r} is not a scenario; give a function that takes a seed", field="scenario"
        )
    if not isinstance(seeds, Iterable):
        raise InvalidConfig(
            f"seeds must be several seeds, such as range({seeds!r}), not {seeds!r}", field="seeds"
        )
    order, asked = list(seeds), checked_properties(properties)
    drawn_from = set[Any]()

    def noted(seed: int) -> Simulation:
        sim = scenario(seed)
        drawn_from.add(getattr(sim, "seed", None))
        return sim

    # Other processes get the scenario itself, and nothing is known of their seeds.
    tried = trials(
        noted if processes == 1 else scenario, order, processes=processes, properties=asked, measure=measure
    )
    found: dict[int, Any] = {trial.seed: trial for trial in tried}
    _look_for_one_run(list(found.values()), drawn_from)
    rows = [msgspec.structs.asdict(found[seed]) for seed in order]
    measures = pd.DataFrame([row.pop("measured", {}) for row in rows])
    fields = msgspec.structs.fields(Trial)
    table = pd.DataFrame(rows, columns=[field.name for field in fields])
    table = table.astype({field.name: field.type for field in fields if field.type in (int, float, str)})
    table["verdict"] = pd.Categorical(table["verdict"], ["ok", "violated", "unknown", "error"])
    return table.join(measures)


def _look_for_one_run(tried: Sequence[Trial], drawn_from: set[Any]) -> None:
    """Warn if the scenario seems to have forgotten its seed: many runs then prove no more than one."""
    made = {(each.verdict, each.events, each.messages, each.virtual_s, each.first_bad) for each in tried}
    if len(tried) > 1 and len(made) == len(drawn_from) == 1 and tried[0].verdict != "error":
        warnings.warn(
            f"all {len(tried)} runs had the seed {min(drawn_from)} and look the same; hand yours on, as in "
            "af.Simulation(seed=seed)",
            stacklevel=level_of_caller(),
        )
