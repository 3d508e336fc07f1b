"""Reads and writes workflows in other formats: plain data, recorded traces, networkx, Graphviz.

Law: the code of a format is imported when it is first used.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final, cast

if TYPE_CHECKING:
    from pathlib import Path

    import graphviz
    import networkx as nx

    from agentflow.core.scheduling.wfformat import Source
    from agentflow.core.scheduling.workflow import Workflow


READS_GIT: Final = "agentflow.git.workflows"
"""Who reads repositories. It is a name, because that needs what is above this package."""


class WorkflowFormats:
    """The methods of `Workflow` that read and write other formats."""

    __slots__ = ()

    def to_dict(self) -> dict[str, Any]:
        """Return the workflow as plain data; see `agentflow.core.scheduling.workflow_dict`.

        Raises
        ------
        InvalidConfig
            If a task takes the result of another run, which only its cluster has.

        Examples
        --------
        >>> from agentflow.core.scheduling import Workflow
        >>> Workflow("ab", tasks=["a", ("b", ["a"])]).to_dict()
        {'name': 'ab', 'tasks': [{'id': 'a'}, {'id': 'b', 'dependencies': ['a']}]}
        """
        from agentflow.core.scheduling.workflow_dict import to_dict

        return to_dict(cast("Workflow", self))

    @classmethod
    def from_dict(
        cls, data: Mapping[str, Any], *, functions: Mapping[str, Callable[..., Any]] | None = None
    ) -> Workflow:
        """Make a workflow of data: the result of `to_dict`, or what was written by hand in YAML, TOML or JSON.

        Parameters
        ----------
        data : dict
            Has `name` and `tasks`: a list of dicts, a dict of them by id, or a table. A task has an `id`, the
            options of `Workflow.add` (`after`, `duration`, `retries`, ...; `needs` and `depends_on` mean `after`),
            and if it calls something `fn`, `args` and `kwargs`. Settings that are empty or null count as not given.
            Any other top-level field is refused, except remarks such as `description` and those that begin with `x-`.
        functions : dict, optional
            Functions by name or reference, to be used instead of importing them. Without it the functions'
            modules are imported: load only what you trust.

        Raises
        ------
        InvalidConfig
            If the data cannot be read; the message names the task, the field, the value and what is allowed.

        Examples
        --------
        >>> from agentflow.core.scheduling import Workflow
        >>> flow = Workflow("sums")
        >>> _ = flow.add(sum, [flow.add(max, 1, 2), 3])
        >>> Workflow.from_dict(flow.to_dict()).tasks == flow.tasks
        True
        >>> data = {"tasks": [{"id": "read", "fn": "load", "args": ["x.csv"]}, {"id": "plot", "after": "read"}]}
        >>> Workflow.from_dict(data, functions={"load": open}).tasks["plot"].dependencies
        ('read',)
        """
        from agentflow.core.scheduling.workflow_dict import from_dict

        return from_dict(data, functions=functions)

    @classmethod
    def from_wfformat(cls, path: Source, *, scale: float = 0.001, **options: Any) -> Workflow:
        """Read a recorded scientific workflow (WfCommons' WfFormat, schema 1.5 and 1.6; older ones too).

        Parameters
        ----------
        path : path, open file, bytes or dict
            The JSON file, also one packed by gzip, bzip2, xz or zip, or what is in it. `~` is the home folder.
        scale : float
            A task sleeps its recorded seconds times this; with 0 it does nothing. Its estimated duration
            is the recorded one, whatever the scale. In a `Simulation` it sleeps in virtual time, and with 0
            takes its estimated duration.

        Examples
        --------
        >>> from agentflow.core.scheduling import Workflow
        >>> trace = {"name": "t", "schemaVersion": "1.5", "workflow": {"specification": {"tasks": [
        ...     {"id": "a", "name": "a", "parents": [], "children": ["b"]},
        ...     {"id": "b", "name": "b", "parents": ["a"], "children": []}]},
        ...     "execution": {"tasks": [{"id": "a", "runtimeInSeconds": 2.5}]}}}
        >>> flow = Workflow.from_wfformat(trace, scale=0)
        >>> flow.tasks["b"].dependencies, flow.tasks["a"].estimated_duration_secs
        (('a',), 2.5)
        """
        from agentflow.core.scheduling.wfformat import read_trace

        return read_trace(path, scale=scale, **options)

    @classmethod
    def from_git(
        cls,
        url: str | Path,
        *,
        path: str,
        ref: str = "main",
        arguments: Mapping[str, Any] | None = None,
        timeout: float | None = 60.0,
        max_bytes: int = 256 << 20,
    ) -> Workflow:
        """Read a workflow from a Python file in a git repository, as it is at one commit.

        The file has it in the variable `flow`: a `Workflow`, or a function that returns one. Its imports are looked for
        beside the file, at the repository's root and in `src`, then among the installed packages. Workers need no copy
        of the repository.

        The file is run here: read only what you trust. Nothing else of the repository is run, and nothing stays on disk.

        Parameters
        ----------
        url : str or path
            The repository: `https://...`, `ssh://...`, `git@host:...`, or a folder. git asks for no password; it uses
            your keys and stored passwords.
        path : str
            The file, from the repository's root: `"flows/etl.py"`.
        ref : str
            A branch, a tag, or the whole hash of a commit.
        arguments : dict, optional
            What the function `flow` gets.
        timeout : float, optional
            Seconds that git may take.
        max_bytes : int
            How much it may fetch.

        Returns
        -------
        Workflow
            Its `origin` has the URL, the ref, the commit and the path; so has `run.origin` of its runs.

        Raises
        ------
        InvalidConfig
            If there is no such ref or file, or no workflow in it.
        Refused
            If the repository cannot be read, or is too large.
        TimedOut
            If it takes too long.
        """
        found: Workflow = importlib.import_module(READS_GIT).from_git(
            url, path=path, ref=ref, arguments=arguments, timeout=timeout, max_bytes=max_bytes
        )
        return found

    @classmethod
    def from_networkx(cls, graph: nx.DiGraph[Any], name: str | None = None) -> Workflow:
        """Make a workflow of a networkx graph: an edge goes from a task to one that waits for it.

        Node attributes named like the fields of `TaskNode`, `duration` and `timeout` are those settings, and a
        `label` is the name. All others are metadata, `weight` too; attributes of edges are not kept. A node that
        stands for the empty cells of a table (NaN, None, "") is not a task.
        """
        from agentflow.core.scheduling.networkx_graphviz import from_networkx

        return from_networkx(graph, name)

    def to_networkx(self) -> nx.DiGraph[str]:
        """Return the graph for networkx, with every setting as a node attribute."""
        from agentflow.core.scheduling.networkx_graphviz import to_networkx

        return to_networkx(cast("Workflow", self))

    def to_graphviz(self) -> graphviz.Digraph:
        """Return the graph for Graphviz, the critical path in bold."""
        from agentflow.core.scheduling.networkx_graphviz import to_graphviz

        return to_graphviz(cast("Workflow", self))
