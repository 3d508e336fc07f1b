"""The former names of our modules, for the stored data that has them.

A pickle names each class and function by its module, and a key of the cache does too. When a module moves, homes,
backups and caches still have its old name. The readers of stored data translate that name, so it needs no module.
"""

from __future__ import annotations

import importlib
import io
import pickle
from collections.abc import Sequence
from types import ModuleType
from typing import Any, Final

_MOVED_SINCE_KEYED: Final = {
    "agentflow._util.global_generators": "agentflow.introspection.global_generators",
    "agentflow._util.sent_classes": "agentflow.serialization.sent_classes",
    "agentflow._util.tensors": "agentflow.serialization.tensors",
    "agentflow.check.history": "agentflow.check.histories.history",
    "agentflow.check.judge": "agentflow.check.masters.judge",
    "agentflow.check.masters_tables": "agentflow.check.masters.masters_tables",
    "agentflow.check.models": "agentflow.check.histories.models",
    "agentflow.check.raft": "agentflow.check.masters.raft",
    "agentflow.check.raft_safety": "agentflow.check.masters.raft_safety",
    "agentflow.check.raft_service": "agentflow.check.masters.raft_service",
    "agentflow.check.raft_view": "agentflow.check.masters.raft_view",
    "agentflow.cluster.apply": "agentflow.cluster.dataframes.apply",
    "agentflow.cluster.apply_calls": "agentflow.cluster.dataframes.apply_calls",
    "agentflow.cluster.as_executor": "agentflow.cluster.integrations.as_executor",
    "agentflow.cluster.completion": "agentflow.cluster.runs.completion",
    "agentflow.cluster.dask_graph": "agentflow.cluster.integrations.dask_graph",
    "agentflow.cluster.lazy_row": "agentflow.cluster.dataframes.lazy_row",
    "agentflow.cluster.run": "agentflow.cluster.runs.run",
    "agentflow.cluster.submit": "agentflow.cluster.submitting.submit",
    "agentflow.core.callbacks": "agentflow.core.custom_nodes.callbacks",
    "agentflow.core.context": "agentflow.core.custom_nodes.context",
    "agentflow.core.scheduling.workflow_dict": "agentflow.core.scheduling.formats.workflow_dict",
    "agentflow.core.snapshots": "agentflow.core.values.snapshots",
    "agentflow.core.stable": "agentflow.core.custom_nodes.stable",
    "agentflow.core.system_model": "agentflow.core.custom_nodes.system_model",
    "agentflow.deploy": "agentflow.backends",
    "agentflow.deploy.checks": "agentflow.backends.checks",
    "agentflow.deploy.realtime_backend": "agentflow.backends.realtime_backend",
    "agentflow.execution.arguments": "agentflow.execution.submission.arguments",
    "agentflow.execution.batches": "agentflow.execution.submission.batches",
    "agentflow.execution.cache.fingerprints.cache_key": "agentflow.execution.fingerprints.cache_key",
    "agentflow.execution.cache.fingerprints.files": "agentflow.execution.fingerprints.files",
    "agentflow.execution.cache.observing.clock": "agentflow.introspection.clock",
    "agentflow.execution.cache.observing.facts": "agentflow.execution.file_facts.facts",
    "agentflow.execution.call_runner": "agentflow.execution.worker.call_runner",
    "agentflow.execution.caller_settings": "agentflow.execution.task_context.caller_settings",
    "agentflow.execution.compile": "agentflow.execution.submission.compile",
    "agentflow.execution.current_task": "agentflow.execution.task_context.current_task",
    "agentflow.execution.dask_tasks": "agentflow.execution.submission.dask_tasks",
    "agentflow.execution.failures": "agentflow.execution.worker.failures",
    "agentflow.execution.future_arguments": "agentflow.execution.submission.future_arguments",
    "agentflow.execution.importer": "agentflow.execution.processes.importer",
    "agentflow.execution.initializer": "agentflow.execution.task_context.initializer",
    "agentflow.execution.joblib_calls": "agentflow.execution.submission.joblib_calls",
    "agentflow.execution.module_variables.finding": "agentflow.execution.reach.finding",
    "agentflow.execution.once_per_process": "agentflow.execution.task_context.once_per_process",
    "agentflow.execution.run_code": "agentflow.execution.processes.run_code",
    "agentflow.execution.shell": "agentflow.execution.task_context.shell",
    "agentflow.execution.stored_flow": "agentflow.execution.submission.stored_flow",
    "agentflow.execution.task_context.streams": "agentflow.execution.global_state.streams",
    "agentflow.execution.worker.lazy_arguments": "agentflow.execution.submission.lazy_arguments",
    "agentflow.executors.exceptions": "agentflow.serialization.exceptions",
    "agentflow.executors.own_type": "agentflow.serialization.own_type",
    "agentflow.executors.pickling": "agentflow.serialization.pickling",
    "agentflow.executors.task_warnings": "agentflow.task_output.task_warnings",
    "agentflow.labs.exercises.grader_side": "agentflow.labs.exercises.isolation.connection",
    "agentflow.simulation.determinism": "agentflow.simulation.replaying.determinism",
    "agentflow.simulation.moment": "agentflow.simulation.replaying.moment",
    "agentflow.simulation.recipe": "agentflow.simulation.replaying.recipe",
    "agentflow.simulation.reproduce": "agentflow.simulation.replaying.reproduce",
    "agentflow.simulation.script": "agentflow.simulation.replaying.script",
}
"""The names that modules have in the keys of the cache, where they must never change.

When a module moves for the first time, add it here. When it moves again, update its value, and add its second name to `MOVED`.
"""

MOVED: Final = _MOVED_SINCE_KEYED | {
    "agentflow.check.history_fields": "agentflow.check.histories.history_fields",
    "agentflow.check.linearizable_nodes": "agentflow.check.linearizable",
    "agentflow.check.once": "agentflow.check.masters.masters_tables",
    "agentflow.check.own_nodes": "agentflow.check.custom_nodes",
    "agentflow.check.raft_disks": "agentflow.check.masters.raft_safety",
    "agentflow.cluster.agents.agent": "agentflow.agents.agent",
    "agentflow.cluster.deploy.checks": "agentflow.backends.checks",
    "agentflow.cluster.deploy.worker_spec": "agentflow.backends.worker_spec",
    "agentflow.cluster.explaining.findings": "agentflow.observe.explaining.findings",
    "agentflow.cluster.loops": "agentflow.runtime.loops",
    "agentflow.cluster.processes.connected_cluster": "agentflow.cluster.cluster",
    "agentflow.cluster.status.details": "agentflow.observe.status.details",
    "agentflow.cluster.status.statuses": "agentflow.observe.status.statuses",
    "agentflow.cluster.work.batches": "agentflow.execution.submission.batches",
    "agentflow.cluster.work.call_runner": "agentflow.execution.worker.call_runner",
    "agentflow.cluster.work.compile": "agentflow.execution.submission.compile",
    "agentflow.cluster.work.current_task": "agentflow.execution.task_context.current_task",
    "agentflow.cluster.work.failures": "agentflow.execution.worker.failures",
    "agentflow.cluster.work.files": "agentflow.execution.fingerprints.files",
    "agentflow.cluster.work.once_per_process": "agentflow.execution.task_context.once_per_process",
    "agentflow.cluster.work.sent_handles": "agentflow.execution.submission.stored_flow",
    "agentflow.cluster.work.shell": "agentflow.execution.task_context.shell",
    "agentflow.core.agents.bounds": "agentflow.core.agents.machine",
    "agentflow.core.scheduling.clock": "agentflow._util.clock",
    "agentflow.core.scheduling.failed_tasks": "agentflow.core.scheduling.queue",
    "agentflow.core.scheduling.setting_types": "agentflow.core.scheduling.tasks",
    "agentflow.core.scheduling.workflow_base": "agentflow.core.scheduling.workflow",
    "agentflow.deploy.worker_spec": "agentflow.backends.worker_spec",
    "agentflow.execution.cache_key": "agentflow.execution.fingerprints.cache_key",
    "agentflow.execution.engines.dask_tasks": "agentflow.execution.submission.dask_tasks",
    "agentflow.execution.engines.future_arguments": "agentflow.execution.submission.future_arguments",
    "agentflow.execution.files": "agentflow.execution.fingerprints.files",
    "agentflow.execution.observing.facts": "agentflow.execution.file_facts.facts",
    "agentflow.execution.observing.observation": "agentflow.execution.cache.observing.observation",
    "agentflow.execution.observing.patches": "agentflow.execution.cache.observing.patches",
    "agentflow.execution.reused_items": "agentflow.execution.cache.reused_items",
    "agentflow.executors.inline": "agentflow.executors.base",
    "agentflow.labs.algorithms.facts": "agentflow.labs.algorithms.algorithm",
    "agentflow.locks.blocking": "agentflow.locks.autorenew",
    "agentflow.simulation.journal": "agentflow.simulation.replaying.journal",
    "agentflow.tracebacks": "agentflow.errors.tracebacks",
}
"""The current name of each module that a release stored under another one."""

NAME_IN_KEYS: Final = {current: former for former, current in _MOVED_SINCE_KEYED.items()}

_RENAMED: Final = {
    ("agentflow.core.scheduling.workflow_base", "WorkflowBase._draw_anew"): "Workflow._draw_anew"
}
"""The current name of each class or function that was stored under another one, by its former module and name."""


def loads(data: bytes | memoryview, buffers: Sequence[Any] = ()) -> Any:
    r"""Like `pickle.loads`, for data that an earlier release may have stored.

    Examples
    --------
    >>> loads(b"cagentflow.execution.files\nFile\n.").__module__
    'agentflow.execution.fingerprints.files'
    """
    try:
        # An `Unpickler` needs a copy of the data, which is slow for a large value in a mapped file.
        return pickle.loads(data, buffers=buffers)
    except ModuleNotFoundError as error:
        if not _is_ours(error.name or ""):
            raise
    return _Unpickler(io.BytesIO(data), buffers=buffers).load()


class _Unpickler(pickle.Unpickler):
    """Finds each class and function in the module that has it today."""

    def find_class(self, module: str, name: str) -> Any:
        if module.startswith("cloudpickle") and name == "subimport":
            return _import_stored
        return super().find_class(MOVED.get(module, module), _RENAMED.get((module, name), name))


def _import_stored(name: str) -> ModuleType:
    """Import a module that cloudpickle has stored with a function.

    cloudpickle stores every submodule that the function may reach, judging by its names alone. So a function with `af`
    and `table.rows` in its code has `agentflow.rows`, which it never uses. An empty module takes the place of such a one.
    """
    try:
        return importlib.import_module(MOVED.get(name, name))
    except ModuleNotFoundError as error:
        if _is_ours(error.name or ""):
            return ModuleType(name)
        raise


def _is_ours(module: str) -> bool:
    return module.startswith("agentflow.")
