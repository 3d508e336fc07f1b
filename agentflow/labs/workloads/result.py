"""`WorkloadResult`: the verdict on a run of a workload, its history and its measurements."""

from __future__ import annotations

import dataclasses
import os
from collections import Counter
from collections.abc import Sequence
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from agentflow._util.text import plural, shorten
from agentflow._util.views import Viewable
from agentflow.check import Outcome, Verdict
from agentflow.cluster.runs.run import draw
from agentflow.labs.workloads import measures
from agentflow.labs.workloads.catalog import WORKLOADS, workload_of
from agentflow.labs.workloads.measures import FaultSpan, Sent
from agentflow.labs.workloads.protocol import Op
from agentflow.labs.workloads.setup import Setup

if TYPE_CHECKING:
    import pandas as pd

QUANTILES: Final = {"median": 0.5, "p95": 0.95, "p99": 0.99, "max": 1.0}
WORDS: Final = {Outcome.OK: "valid", Outcome.VIOLATED: "not valid", Outcome.UNKNOWN: "unknown"}
DIAGRAM_MESSAGES: Final = 40
"""The number of messages that a diagram shows by default."""


@dataclasses.dataclass(frozen=True, repr=False, eq=False)
class WorkloadResult(Viewable):
    """The result of `agentflow.workload`. It is true only if the run is valid.

    Attributes
    ----------
    setup : Setup
        The arguments of the run with their defaults. `setup.faults` has the planned faults.
    verdict : Verdict
        `ok`, `violated` or `unknown`, with the explanation and the verdict on each property.
    history : list of dict
        The invocations and completions in Jepsen's form, as `check_history` takes them. Each also names its `node`.
    sim : Simulation or Cluster
        The simulation at the end of the run, or the closed cluster on which programs ran.
    notes : tuple of str
        Remarks on the run that do not affect the verdict.

    Examples
    --------
    >>> import agentflow as af
    >>> class Echo:
    ...     def on_echo(self, msg, source, ctx):
    ...         ctx.reply({"type": "echo_ok", "echo": msg["echo"]})
    >>> result = af.workload("echo", Echo, seconds=1)
    >>> result.valid, result.availability, result.messages_per_op
    (True, 1.0, 0.0)
    >>> result.messages().type.tolist()
    ['echo', 'echo_ok']
    """

    setup: Setup
    verdict: Verdict
    history: list[Op]
    sim: Any
    notes: tuple[str, ...]
    sent: list[Sent]
    fault_spans: list[FaultSpan]

    _hidden = frozenset({"sent", "fault_spans", "pairs", "stable", "figure_lines"})

    @property
    def valid(self) -> bool:
        """Whether the verdict is `ok`."""
        return bool(self.verdict)

    @property
    def explanation(self) -> str:
        """Why the run is not valid, or "". If a test of an exercise returns the result, its first line is the hint."""
        return self.verdict.explanation

    @property
    def seed(self) -> int:
        """The seed of the run."""
        return self.setup.seed

    @property
    def availability(self) -> float:
        """The fraction of operations that were served: those that succeeded, and each cas that found another value."""
        return measures.availability(self.history)

    @property
    def messages_per_op(self) -> float:
        """The messages between servers, and between servers and services, per operation."""
        return sum(each.between != "clients" for each in self.sent) / max(1, len(self.pairs))

    @cached_property
    def pairs(self) -> list[tuple[Op, Op]]:
        """Each invocation with its completion."""
        return measures.pairs(self.history)

    @cached_property
    def stable(self) -> list[tuple[Op, float]]:
        """The invocation and the stable latency of each element of a set."""
        checked = (part for part in self.verdict.parts if "stable_latencies" in part.facts)
        seconds: dict[Any, float] = next((part.facts["stable_latencies"] for part in checked), {})
        adds = (call for call, _ in self.pairs if seconds and call["f"] == "add")
        return [(call, 1000 * seconds[call["value"]]) for call in adds if call["value"] in seconds]

    def summary(self) -> pd.DataFrame:
        """Return the main figures as one row, so that `pandas.concat` compares runs."""
        import pandas as pd

        return pd.DataFrame([self._figures()])

    def operations(self) -> pd.DataFrame:
        """Return a row for each operation, with its time in seconds, its outcome and its time to reply."""
        import pandas as pd

        columns = ["time", "node", "process", "f", "request", "outcome", "value", "error", "latency_ms"]
        rows = [
            (
                *(call["time"] / 1e9, call["node"], call["process"], call["f"], call["value"]),
                *(end["type"], end["value"], end.get("error"), measures.latency_ms(call, end)),
            )
            for call, end in self.pairs
        ]
        return pd.DataFrame(rows, columns=columns)

    def latency(self) -> pd.DataFrame:
        """Return the outcomes of each kind of operation, and the quantiles of the time to reply of those served, in ms.

        For `broadcast` and `g-set`, the row `stable` has the stable latency: the time until an element was in every read.
        """
        import pandas as pd

        return pd.DataFrame(self._latency_rows()).set_index("f")

    def messages(self) -> pd.DataFrame:
        """Return the number of messages by type, in total and per operation. Lost messages count too."""
        import pandas as pd

        return pd.DataFrame(self._message_rows(), columns=["between", "type", "count", "per_op"])

    def to_dict(self) -> dict[str, Any]:
        """Return the figures, the explanation, the settings and the tables as JSON data, without the history."""
        return {
            **self._figures(),
            "explanation": self.verdict.explanation,
            "notes": list(self.notes),
            "setup": msgspec.json.decode(msgspec.json.encode(self.setup)),
            "latency": self._latency_rows(),
            "messages": self._message_rows(),
        }

    @property
    def plot(self) -> Any:
        """Pictures with a `.save()` method: `latency()` and `messages()` over time, with the faults shaded."""
        return draw("plot", self)

    def diagram(self, *, start: float | None = None, end: float | None = None, **look: Any) -> Any:
        """Return the space-time diagram of the nodes that exchanged messages in a part of the run.

        Parameters
        ----------
        start, end : float
            Seconds since the clients started. By default it begins with the first operation, and ends after 40 messages.
        **look
            Options of `Simulation.diagram`.
        """
        if start is None:
            start = max(0.0, self.history[0]["time"] / 1e9 - 1e-6) if self.history else 0.0
        sends = [record for record in self.sim.records() if record.kind == "send"]
        began = sends[0].time - self.sent[0].time if self.sent else 0.0
        shown = [each for each in sends if each.time >= began + start]
        if end is None:
            end = shown[:DIAGRAM_MESSAGES][-1].time - began + 0.01 if shown else start + 1
        active = {
            name for each in shown if each.time <= began + end for name in (each.source, each.destination)
        }
        nodes = [name for name in (*self.setup.servers, *self.setup.others()) if name in active]
        return self.sim.diagram(start=began + start, end=began + end, **{"nodes": nodes or None, **look})

    def report(self, path: str | os.PathLike[str]) -> Path:
        """Write a self-contained HTML report, and return its path."""
        written: Path = draw("report", self)(path)
        return written

    def _figures(self) -> dict[str, Any]:
        served = sorted(measures.latency_ms(call, end) for call, end in self.pairs if measures.is_served(end))
        stable = sorted(latency for _, latency in self.stable)
        figures = {
            "workload": self.setup.name,
            "seed": self.seed,
            "valid": self.valid,
            "outcome": str(self.verdict.outcome),
            "operations": len(self.pairs),
            "availability": self.availability,
            "messages_per_op": self.messages_per_op,
            "all_messages_per_op": len(self.sent) / max(1, len(self.pairs)),
            "latency_ms_median": measures.quantile(served, 0.5),
            "latency_ms_max": measures.quantile(served, 1),
        }
        if WORKLOADS[self.setup.name].is_set:
            figures["stable_ms_median"] = measures.quantile(stable, 0.5)
            figures["stable_ms_max"] = measures.quantile(stable, 1)
        return figures

    def _latency_rows(self) -> list[dict[str, Any]]:
        workload, rows = workload_of(self.setup.name, self.setup.consistencies), []
        for f in workload.rpcs:
            done = [(call, end) for call, end in self.pairs if call["f"] == f]
            served = [measures.latency_ms(call, end) for call, end in done if measures.is_served(end)]
            rows.append(_latency_row(f, Counter(end["type"] for _, end in done), served))
        if workload.is_set:
            rows.append(_latency_row("stable", Counter(ok=len(self.stable)), [ms for _, ms in self.stable]))
        return rows

    def _message_rows(self) -> list[dict[str, Any]]:
        counts = Counter((each.between, each.type) for each in self.sent)
        return [
            {"between": between, "type": kind, "count": count, "per_op": count / max(1, len(self.pairs))}
            for (between, kind), count in counts.most_common()
        ]

    def __bool__(self) -> bool:
        return self.valid

    def __repr__(self) -> str:
        why = shorten(self.verdict.explanation.partition("\n")[0], 160, placeholder="...")
        return f"<WorkloadResult {self.setup.title} seed={self.seed} {WORDS[self.verdict.outcome]}{why and ': '}{why}>"

    def __str__(self) -> str:
        title = f"{self.setup.title}: {WORDS[self.verdict.outcome]} (seed {self.seed})"
        return "\n".join(filter(None, [title, self.verdict.explanation, *self.figure_lines(), *self.notes]))

    def figure_lines(self) -> list[str]:
        """Return the main figures in words."""
        figures = self._figures()
        return [
            f"{plural(len(self.pairs), 'operation')}, availability {_percent(self.availability)}",
            "messages per operation: {messages_per_op:.1f} between servers, {all_messages_per_op:.1f} in all".format(
                **figures
            ),
            *(
                f"{label}: median {figures[f'{name}_ms_median']:,.0f} ms, max {figures[f'{name}_ms_max']:,.0f} ms"
                for name, label in (("latency", "time to reply"), ("stable", "stable latency"))
                if figures.get(f"{name}_ms_max") is not None
            ),
        ]


def _percent(fraction: float) -> str:
    """Format a percentage, rounded down so that only a total availability reads as 100%."""
    return f"{int(fraction * 1000 + 1e-9) / 10:g}%"


def _latency_row(f: str, outcomes: Counter[str], latencies: Sequence[float]) -> dict[str, Any]:
    ordered = sorted(latencies)
    return {
        "f": f,
        **{outcome: outcomes[outcome] for outcome in ("ok", "fail", "info")},
        **{name: measures.quantile(ordered, fraction) for name, fraction in QUANTILES.items()},
    }
