"""The tables as DataFrames: `cluster.frames` and `run.frames`.

Each table is read in one iteration of the loop, so its rows are consistent with each other.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from agentflow._util.rows import Rows, Schema, frame_of
from agentflow._util.suggestions import SuggestsNames, suggestion_table
from agentflow._util.views import find
from agentflow.errors import InvalidConfig
from agentflow.ids import RunId, TaskId
from agentflow.observe.tables import schemas
from agentflow.observe.tables.elections import elections_of
from agentflow.observe.tables.mail import mail_rows
from agentflow.observe.tables.rows import (
    CausalChains,
    Source,
    attempt_rows,
    error_rows,
    event_columns,
    function_rows,
    log_rows,
    message_rows,
    node_rows,
    queue_rows,
    refused_rows,
    run_rows,
    task_rows,
    worker_rows,
)
from agentflow.runtime.trace import vector_clocks as clocks_of

if TYPE_CHECKING:
    import pandas as pd
    from pandas.io.formats.style import Styler


class Frames:
    """The methods shared by the tables of a cluster and of a run."""

    def __init__(self, source: Source) -> None:
        self._source = source

    def _frame(self, schema: Schema, rows: Callable[[], Iterable[Any]]) -> pd.DataFrame:
        data = self._source.read(lambda: list(rows()))
        return Rows(schema, data, self._source.began, self._source.speed_changes).to_pandas()

    def _tasks(self, run: RunId | None) -> pd.DataFrame:
        self._source.telemetry().refresh_output()
        return self._frame(schemas.TASKS, lambda: task_rows(self._source, run))

    def _attempts(self, run: RunId | None) -> pd.DataFrame:
        self._source.telemetry().refresh_output()
        return self._frame(schemas.ATTEMPTS, lambda: attempt_rows(self._source, run))

    def export(self, dir: str | os.PathLike[str], format: str = "csv") -> list[Path]:  # noqa: A002
        """Write every table to files.

        Parameters
        ----------
        dir : str or path
            The directory to write to. It is created if it does not exist; files of the same names are replaced.
        format : {"csv", "parquet", "xlsx", "sqlite"}
            csv and parquet: one file for each table; xlsx and sqlite: a single file, `agentflow.xlsx` or
            `agentflow.sqlite`, or the one that `dir` names, such as "results.xlsx". parquet and xlsx need the extra
            `export`.

        Returns
        -------
        list of pathlib.Path
            The files; `agentflow.observe.tables.export.read(dir, format)` reads them back.

        Raises
        ------
        InvalidConfig
            If the format is unknown, or a table is too long for a sheet; nothing was written.
        MissingExtra
            If the format needs a package that is not installed; nothing was written.
        """
        from agentflow.observe.tables.export import export

        return export(self, dir, format)

    def summary(self) -> pd.DataFrame:
        """Return one row for each table, with its size and description.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> int(Simulation(masters=3, seed=7).frames.summary().loc["nodes", "rows"])
        3
        """
        from agentflow.observe.tables.export import summary

        return summary(self)

    def styled(self, table: str) -> Styler:
        """Return a table as a pandas Styler that highlights states, terms and durations.

        Parameters
        ----------
        table : str
            The table's name, such as "tasks".
        """
        # Imported on first use, because it needs the notebook layer.
        draw = find("styled", type(self))
        assert draw is not None, "registered by the provider of views"
        styler: Styler = draw(self)(table)
        return styler


class ClusterFrames(Frames, SuggestsNames):
    """A cluster's tables. Each method returns a new pandas DataFrame; `docs(table)` explains the columns."""

    _suggestions = suggestion_table(
        {
            "events()": "crashes deliveries faults logs timers trace",
            "mail()": "agents conversation conversations talk",
            "messages()": "sends sent",
            "requests()": "answers history latencies latency operations",
        }
    )

    def __repr__(self) -> str:
        names = [name for name in dir(type(self)) if not name.startswith("_") and name != "docs"]
        return f"<frames: {', '.join(f'{name}()' for name in names)}>"

    @staticmethod
    def docs(table: str) -> pd.DataFrame:
        """Return the name, dtype and meaning of each column of a table.

        Parameters
        ----------
        table : str
            The table's name, such as "tasks" or "attempts".

        Examples
        --------
        >>> list(ClusterFrames.docs("results")["meaning"])
        ['id of the task', 'return value of the task']
        """
        import pandas as pd

        schema = getattr(schemas, table.upper(), None)
        if not isinstance(schema, Schema):
            known = [name.lower() for name in vars(schemas) if isinstance(getattr(schemas, name), Schema)]
            raise InvalidConfig(
                f"there is no table {table!r}; the tables are {', '.join(known)}", field="table"
            )
        dtypes = Rows(schema, []).to_pandas().dtypes
        rows = [(column.name, str(dtypes[column.name]), column.kind, column.doc) for column in schema.columns]
        return pd.DataFrame(rows, columns=["column", "dtype", "kind", "meaning"])

    def runs(self) -> pd.DataFrame:
        """Return one row for each run that has not been released, with its state and dates.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=1, workers=1)
        >>> _ = sim.map(int, ["1", "two"]).wait()
        >>> sim.frames.runs()[["run", "state", "tasks", "failed"]].values.tolist()
        [['run-1', 'FAILED', 2, 1]]
        """
        return self._frame(schemas.RUNS, lambda: run_rows(self._source))

    def tasks(self) -> pd.DataFrame:
        """Return one row for each task of every run that has not been released.

        Examples
        --------
        >>> from agentflow import Simulation, Workflow
        >>> sim, flow = Simulation(masters=3, workers=1, seed=7), Workflow("etl")
        >>> _ = flow.add(abs, -1, id="load")
        >>> _ = sim.submit(flow).wait()
        >>> sim.frames.tasks()[["task", "state"]].values.tolist()
        [['load', 'COMPLETED']]
        """
        return self._tasks(None)

    def attempts(self) -> pd.DataFrame:
        """Return one row for each attempt at a task, including running attempts."""
        return self._attempts(None)

    def functions(self) -> pd.DataFrame:
        """Return the time and memory that each function has taken in all runs, the most time-consuming first."""
        return self._frame(schemas.FUNCTIONS, lambda: function_rows(self._source.plane(), None))

    def workers(self) -> pd.DataFrame:
        """Return one row for each worker that has ever registered, with its current CPU and memory use.

        If CPU use has not been sampled in the last seconds, measuring it takes a quarter of a second.
        """
        self._source.telemetry().refresh_usage(wait=True)
        return self._frame(schemas.WORKERS, lambda: worker_rows(self._source))

    def nodes(self) -> pd.DataFrame:
        """Return one row for each master, with its role, term and log position, and for each custom node.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sorted(Simulation(masters=3, seed=7).run_for(5).frames.nodes()["role"])
        ['follower', 'follower', 'leader']
        """
        return self._frame(schemas.NODES, lambda: node_rows(self._source))

    def refused(self) -> pd.DataFrame:
        """Return the peers that nodes rejected, and why. Empty if all nodes run in one process."""
        return self._frame(schemas.REFUSED, lambda: refused_rows(self._source))

    def log(self) -> pd.DataFrame:
        """Return every entry of every master's log. The log of a master that is down is read from its disk."""
        return self._frame(schemas.LOG, lambda: log_rows(self._source))

    def elections(self) -> pd.DataFrame:
        """Return one row for each candidacy, won or lost.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> list(Simulation(masters=3, seed=7).run_for(5).frames.elections()["outcome"])
        ['won']
        """
        return self._frame(schemas.ELECTIONS, lambda: elections_of(self._source.records()))

    def queue(self) -> pd.DataFrame:
        """Return the depth of the queue over time: the tasks that were ready and had not started."""
        return self._frame(schemas.QUEUE, lambda: queue_rows(self._source))

    def messages(self) -> pd.DataFrame:
        """Return one row for each message between nodes, with its outcome."""
        return self._frame(schemas.MESSAGES, lambda: message_rows(self._source.records()))

    def mail(self, conversation: str | None = None) -> pd.DataFrame:
        """Return one row for each message between agents, with its content and outcome.

        Parameters
        ----------
        conversation : str, optional
            Select one conversation by its `correlation_id`, or the id of any message in it.
        """
        return self._frame(schemas.MAIL, lambda: mail_rows(self._source.records(), conversation))

    def events(self, *, vector_clocks: bool = False) -> pd.DataFrame:
        """Return one row for each event that is still in the trace.

        Parameters
        ----------
        vector_clocks : bool
            Add a column `vector` with each event's vector clock: how many events of each node it may depend on. An
            event can have caused another only if no entry of its clock is larger than the other's.
        """
        records = self._source.read(lambda: list(self._source.records()))
        table = frame_of(
            schemas.EVENTS, event_columns(records), self._source.began, self._source.speed_changes
        )
        if vector_clocks:
            import pandas as pd

            table["vector"] = pd.Series(clocks_of(records), index=table.index, dtype=object)
        return table

    def requests(self) -> pd.DataFrame:
        """Return the requests to custom nodes, each with its latency, message delays and message count."""
        return self._frame(schemas.REQUESTS, lambda: self._causal_chains().requests())

    def decisions(self) -> pd.DataFrame:
        """Return the decisions of custom nodes, each with its latency since the request that caused it."""
        return self._frame(schemas.DECISIONS, lambda: self._causal_chains().decisions())

    def _causal_chains(self) -> CausalChains:
        return CausalChains(self._source.records(), self._source.own_nodes())

    def locks(self) -> pd.DataFrame:
        """Return the locks that are currently held by tasks, notebook cells and other users of the database.

        While the database is down, this warns, and returns the locks of this process and those that were last read.
        """
        # Not read on the cluster's loop: a slow database must not delay an election.
        began = self._source.began
        data = [
            (
                info.key,
                info.owner,
                info.token,
                info.acquired_at.timestamp() - began,
                info.expires_at.timestamp() - began,
                info.metadata,
            )
            for info in self._source.lock_rows()
        ]
        return Rows(schemas.LOCKS, data, began).to_pandas()


class RunFrames(Frames):
    """One run's tables. Each method returns a fresh pandas DataFrame.

    Parameters
    ----------
    source : Source
        The cluster that the run belongs to.
    run : str
        The run's id.
    values : callable
        Returns the results of the completed tasks, by task id.
    """

    def __init__(
        self, source: Source, run: RunId, values: Callable[[], Mapping[TaskId, Any]] = dict[TaskId, Any]
    ) -> None:
        super().__init__(source)
        self._run = run
        self._values = values

    def __repr__(self) -> str:
        return f"<frames of {self._run}: tasks(), attempts(), results(), errors(), functions(), summary(), export(dir)>"

    def tasks(self) -> pd.DataFrame:
        """Return one row for each task of the run."""
        return self._tasks(self._run)

    def attempts(self) -> pd.DataFrame:
        """Return one row for each attempt at a task of the run."""
        return self._attempts(self._run)

    def functions(self) -> pd.DataFrame:
        """Return the time and memory that each function of the run has taken, the most time-consuming first.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> run = Simulation(workers=2, seed=7).map(abs, [-1, -2, -3])
        >>> _ = run.wait()
        >>> run.frames.functions()[["function", "attempts"]].values.tolist()
        [['abs', 3]]
        """
        return self._frame(schemas.FUNCTIONS, lambda: function_rows(self._source.plane(), self._run))

    def results(self) -> pd.DataFrame:
        """Return the result of each completed task.

        Examples
        --------
        >>> from agentflow import Simulation, Workflow
        >>> sim, flow = Simulation(masters=3, workers=1, seed=7), Workflow("etl")
        >>> _ = flow.add(abs, -1, id="load")
        >>> run = sim.submit(flow)
        >>> _ = run.wait()
        >>> run.frames.results().values.tolist()
        [['load', 1]]
        """
        return Rows(schemas.RESULTS, self._values().items(), self._source.began).to_pandas()

    def errors(self) -> pd.DataFrame:
        """Return the exceptions that tasks failed with, and the number of tasks for each."""
        return self._frame(schemas.ERRORS, lambda: error_rows(self._source.plane().runs.get(self._run)))
