"""Imports modules by the names that they had in earlier releases.

Programs use these names, and so do stored pickles. Other modules move without an entry here.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Final

MOVED_AFTER_0_5: Final[dict[str, str]] = {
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
    "agentflow.execution.cache.observing.clock": "agentflow.introspection.clock",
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
    "agentflow.execution.once_per_process": "agentflow.execution.task_context.once_per_process",
    "agentflow.execution.run_code": "agentflow.execution.processes.run_code",
    "agentflow.execution.shell": "agentflow.execution.task_context.shell",
    "agentflow.execution.stored_flow": "agentflow.execution.submission.stored_flow",
    "agentflow.executors.exceptions": "agentflow.serialization.exceptions",
    "agentflow.executors.own_type": "agentflow.serialization.own_type",
    "agentflow.executors.pickling": "agentflow.serialization.pickling",
    "agentflow.executors.task_warnings": "agentflow.task_output.task_warnings",
    "agentflow.labs.exercises.grader_side": "agentflow.labs.exercises.isolation.connection",  # for `Limits`
    "agentflow.simulation.determinism": "agentflow.simulation.replaying.determinism",
    "agentflow.simulation.moment": "agentflow.simulation.replaying.moment",
    "agentflow.simulation.recipe": "agentflow.simulation.replaying.recipe",
    "agentflow.simulation.reproduce": "agentflow.simulation.replaying.reproduce",
    "agentflow.simulation.script": "agentflow.simulation.replaying.script",
}
"""The moved modules that release 0.5 documented or could store. The keys of the cache still have their old names.

If one of them moves again, update its value here, so that its keys stay the same, and add its second name to `MOVED`.
"""

MOVED_AFTER_0_9: Final[dict[str, str]] = {
    "agentflow.execution.cache.fingerprints.cache_key": "agentflow.execution.fingerprints.cache_key",
    "agentflow.execution.cache.fingerprints.files": "agentflow.execution.fingerprints.files",
    "agentflow.execution.cache.observing.facts": "agentflow.execution.file_facts.facts",
    "agentflow.execution.engines.dask_tasks": "agentflow.execution.submission.dask_tasks",
    "agentflow.execution.engines.future_arguments": "agentflow.execution.submission.future_arguments",
    "agentflow.execution.module_variables.finding": "agentflow.execution.reach.finding",
    "agentflow.execution.task_context.streams": "agentflow.execution.global_state.streams",
    "agentflow.execution.worker.lazy_arguments": "agentflow.execution.submission.lazy_arguments",
}
"""The same for release 0.9."""

MOVED: Final[dict[str, str | dict[str, str]]] = {
    **MOVED_AFTER_0_5,
    **MOVED_AFTER_0_9,
    "agentflow.execution.cache.fingerprints": "agentflow.execution.fingerprints",
    "agentflow.cells": "agentflow.introspection.cells",
    "agentflow.check.history_rows": "agentflow.check.histories.history_tables",
    "agentflow.check.linearizable_nodes": "agentflow.check.linearizable",
    "agentflow.check.log_view": "agentflow.check.masters.raft_view",
    "agentflow.check.node_view": "agentflow.check.masters.raft_view",
    "agentflow.check.once": "agentflow.check.masters.masters_tables",
    "agentflow.check.own_nodes": "agentflow.check.custom_nodes",
    "agentflow.check.raft_disks": "agentflow.check.masters.raft_safety",
    "agentflow.check.task_facts": "agentflow.check.masters.masters_tables",
    "agentflow.cli.metrics": "agentflow.cli.operate",
    "agentflow.cli.monitoring": "agentflow.cli.deploy",
    "agentflow.cli.named_executor": "agentflow.cli.commands",
    "agentflow.cli.tables": "agentflow.cli.output",
    "agentflow.cli.watch": "agentflow.cli.operate",
    "agentflow.cluster.agents": "agentflow.agents",
    "agentflow.cluster.agents.facts": "agentflow.agents.mail_facts",
    "agentflow.cluster.agents.hosted": "agentflow.agents.node",
    "agentflow.cluster.agents.tables": "agentflow.agents.audit",
    "agentflow.cluster.agents.virtual": "agentflow.simulation.agents",
    "agentflow.cluster.agents.virtual_loop": "agentflow.simulation.agent_loop",
    "agentflow.cluster.agents.voice": {
        "Voice": "agentflow.agents.agent.AgentCommunication",
        "Question": "agentflow.agents.outbox.Query",
        "milliseconds": "agentflow.agents.outbox.milliseconds",
    },
    "agentflow.cluster.current": "agentflow.execution.task_context.current_task",
    "agentflow.cluster.deploy": "agentflow.backends",
    "agentflow.cluster.explaining": "agentflow.observe.explaining",
    "agentflow.cluster.explaining.letters": "agentflow.observe.explaining.messages",
    "agentflow.cluster.explaining.nodes": "agentflow.observe.explaining.cluster_health",
    "agentflow.cluster.explaining.ready": "agentflow.observe.explaining.ready_tasks",
    "agentflow.cluster.explaining.running_tasks": "agentflow.observe.explaining.tasks",
    "agentflow.cluster.explaining.scene": {
        "Scene": "agentflow.observe.explaining.snapshot.ClusterSnapshot",
        "Reign": "agentflow.observe.tables.elections.Reign",
    },
    "agentflow.cluster.explaining.settled_tasks": "agentflow.observe.explaining.tasks",
    "agentflow.cluster.explaining.words": "agentflow.observe.explaining.findings",
    "agentflow.cluster.exporting": "agentflow.observe.tables.export",
    "agentflow.cluster.frames": "agentflow.observe.tables.frames",
    "agentflow.cluster.launch": {
        "RunnerLauncher": "agentflow.execution.launching.launcher.RunnerLauncher",
        "Life": "agentflow.execution.launching.worker_runner.WorkerRunner",
        "VirtualBench": "agentflow.simulation.simulated_host.VirtualTasks",
    },
    "agentflow.cluster.locking": "agentflow.execution.worker.locks",
    "agentflow.cluster.loops": "agentflow.runtime.loops",
    "agentflow.cluster.parts": "agentflow.observe.status.details",
    "agentflow.cluster.processes": "agentflow.remote",
    "agentflow.cluster.processes.announced_values": "agentflow.remote.values",
    "agentflow.cluster.processes.connected_cluster": "agentflow.cluster.cluster",
    "agentflow.cluster.processes.process_deployment": "agentflow.remote.nodes",
    "agentflow.cluster.processes.size_limits": "agentflow.remote.submission_checks",
    "agentflow.cluster.processes.usual_settings": "agentflow.remote.defaults",
    "agentflow.cluster.simulating": "agentflow.simulation",
    "agentflow.cluster.simulating.sweeping": "agentflow.simulation.sweep",
    "agentflow.cluster.simulation": "agentflow.simulation.simulation",
    "agentflow.cluster.spacetime": {
        "Cut": "agentflow.observe.status.spacetime.Cut",
        "Hop": "agentflow.observe.status.spacetime.Hop",
        "SpaceTime": "agentflow.observe.status.spacetime.SpaceTime",
        "Stretch": "agentflow.observe.status.spacetime.Stretch",
        "spacetime": "agentflow.observe.status.spacetime.spacetime",
        "Mark": "agentflow.observe.status.spacetime.Incident",
    },
    "agentflow.cluster.status": "agentflow.observe.status",
    "agentflow.cluster.status.event_order": "agentflow.observe.status.spacetime",
    "agentflow.cluster.status.node_lines": "agentflow.observe.status.spacetime",
    "agentflow.cluster.status.spacetime_parts": "agentflow.observe.status.spacetime",
    "agentflow.cluster.tables": "agentflow.observe.tables",
    "agentflow.cluster.tables.mail": "agentflow.observe.tables.rows",
    "agentflow.cluster.tracing": "agentflow.execution",
    "agentflow.cluster.tracing.here": "agentflow.execution.telemetry.tracing",
    "agentflow.cluster.waiting": "agentflow.observe.waiting",
    "agentflow.cluster.waiting.time_left": "agentflow.observe.waiting.wait_status",
    "agentflow.cluster.waits": "agentflow.observe.tables.queue_stats",
    "agentflow.cluster.work": "agentflow.execution",
    "agentflow.cluster.work.columns": "agentflow.execution.submission.stored_flow",
    "agentflow.cluster.work.log_stamps": "agentflow.execution.task_context.output_hooks",
    "agentflow.cluster.work.sent_handles": "agentflow.execution.submission.stored_flow",
    "agentflow.core.agents.bounds": "agentflow.core.agents.machine",
    "agentflow.core.agents.letters": "agentflow.core.agents.dead_letters",
    "agentflow.core.agents.pending": "agentflow.core.agents.pending_requests",
    "agentflow.core.agents.replies": "agentflow.core.agents.error_replies",
    "agentflow.core.agents.requests": "agentflow.core.agents.handle_messages",
    "agentflow.core.nodes.due_times": "agentflow.core.nodes.client",
    "agentflow.core.nodes.key_reads": "agentflow.core.nodes.pending_requests",
    "agentflow.core.nodes.open_commands": "agentflow.core.nodes.pending_requests",
    "agentflow.core.nodes.run_followers": "agentflow.core.nodes.leadership",
    "agentflow.core.raft.handout": "agentflow.core.raft.ready",
    "agentflow.core.scheduling.clock": "agentflow._util.clock",
    "agentflow.core.scheduling.failed_tasks": "agentflow.core.scheduling.queue",
    "agentflow.core.scheduling.ordering": "agentflow.core.scheduling.handles",
    "agentflow.core.scheduling.queue_lanes": "agentflow.core.scheduling.queue",
    "agentflow.core.scheduling.registered_worker": "agentflow.core.scheduling.registry",
    "agentflow.core.scheduling.setting_types": "agentflow.core.scheduling.tasks",
    "agentflow.core.scheduling.states": "agentflow.core.scheduling.graph_states",
    "agentflow.core.scheduling.workflow_base": {
        "WorkflowBase": "agentflow.core.scheduling.workflow.Workflow",
    },
    "agentflow.durations": "agentflow._util.durations",
    "agentflow.execution.cache_key": "agentflow.execution.fingerprints.cache_key",
    "agentflow.execution.code_hash": "agentflow.execution.fingerprints.code_hash",
    "agentflow.execution.code_origin": "agentflow.execution.fingerprints.code_origin",
    "agentflow.execution.code_reading": "agentflow.introspection.code_reading",
    "agentflow.execution.configuration": "agentflow.execution.fingerprints.configuration",
    "agentflow.execution.files": "agentflow.execution.fingerprints.files",
    "agentflow.execution.fingerprint": "agentflow.execution.fingerprints.calls",
    "agentflow.execution.observing": "agentflow.execution.cache.observing",
    "agentflow.execution.reused_items": "agentflow.execution.cache.reused_items",
    "agentflow.execution.unchanged": "agentflow.execution.cache.unchanged",
    "agentflow.execution.value_hash": "agentflow.execution.fingerprints.value_hash",
    "agentflow.execution.value_parts": "agentflow.execution.fingerprints.value_parts",
    "agentflow.executors.inline": "agentflow.executors.base",
    "agentflow.executors.streams": "agentflow.task_output.captured_output",
    "agentflow.forks": "agentflow._util.system.forks",
    "agentflow.git.program": "agentflow.git.commits",
    "agentflow.labs.algorithms.experiment": "agentflow.labs.algorithms.algorithm",
    "agentflow.labs.algorithms.facts": "agentflow.labs.algorithms.algorithm",
    "agentflow.labs.exercises.trying": "agentflow.labs.exercises.runner",
    "agentflow.locks.blocking": "agentflow.locks.autorenew",
    "agentflow.locks.database_call": "agentflow.locks.database",
    "agentflow.locks.engine": "agentflow.locks.database",
    "agentflow.locks.jobs": {
        "Job": "agentflow.locks.database.DatabaseCall",
        "Work": "agentflow.locks.database.Work",
    },
    "agentflow.locks.keys": "agentflow.locks.checks",
    "agentflow.locks.link": {
        "Runner": "agentflow.locks.dialects.base.Connection",
        "Link": "agentflow.locks.database.DriverConnection",
        "Statement": "agentflow.locks.database.Statement",
    },
    "agentflow.locks.local_waiters": "agentflow.locks.acquire",
    "agentflow.locks.lock_table": "agentflow.locks.lock",
    "agentflow.locks.own_leases": "agentflow.locks.lock",
    "agentflow.locks.signals": {
        "lease_clock": "agentflow.locks.request.lease_clock",
        "Doorbell": "agentflow.locks.acquire.LocalWaiters",
        "doorbell": "agentflow.locks.acquire.local_waiters",
        "Bell": "agentflow.locks.thread_events.AwaitableEvent",
        "Signal": "agentflow.locks.thread_events.AwaitableEvent",
        "from_thread": "agentflow.locks.thread_events.call_soon",
        "settled": "agentflow.locks.thread_events.finished",
        "in_thread": "agentflow.locks.thread_events.in_thread",
    },
    "agentflow.locks.waiting": {
        "Busy": "agentflow.locks.request.Busy",
        "Grant": "agentflow.locks.request.Grant",
        "margin": "agentflow.locks.request.margin",
        "Request": "agentflow.locks.request.LockRequest",
        "Waiter": "agentflow.locks.acquire.LockWaiter",
    },
    "agentflow.manifests.node_commands": "agentflow.manifests.plan",
    "agentflow.manifests.secrets": "agentflow.manifests.kubernetes",
    "agentflow.model_checker.complete_search": "agentflow.model_checker.searches.search",
    "agentflow.model_checker.ordered_search": "agentflow.model_checker.searches.search",
    "agentflow.model_checker.value_keys": "agentflow.model_checker.frozen",
    "agentflow.monitoring.metrics_board": {"board": "agentflow.monitoring.metrics_files.dashboard_json"},
    "agentflow.monitoring.metrics_page": "agentflow.monitoring.metrics",
    "agentflow.notebook.algorithm_cards": "agentflow.notebook.reprs",
    "agentflow.notebook.exploration": "agentflow.notebook.reprs",
    "agentflow.notebook.live.action_thread": "agentflow.notebook.live.feed",
    "agentflow.notebook.live.cluster_line": "agentflow.notebook.live.line",
    "agentflow.notebook.live.player_actions": "agentflow.notebook.live.players.player",
    "agentflow.notebook.live.run_graph": "agentflow.notebook.live.runs.run",
    "agentflow.notebook.live.time_window": "agentflow.notebook.live.players.diagram",
    "agentflow.notebook.pictures.collapse": "agentflow.notebook.pictures.runs.boxes",
    "agentflow.notebook.pictures.film_picture": "agentflow.notebook.pictures.picture",
    "agentflow.notebook.pictures.keyframes": "agentflow.notebook.pictures.film",
    "agentflow.notebook.pictures.message_words": "agentflow.notebook.pictures.plots",
    "agentflow.notebook.pictures.spacetime_legend": "agentflow.notebook.pictures.messages.spacetime_band",
    "agentflow.notebook.pictures.workers": "agentflow.notebook.pictures.panel",
    "agentflow.numeric": "agentflow._util.numeric",
    "agentflow.other_names": "agentflow._util.suggestions",
    "agentflow.paths": "agentflow._util.system.paths",
    "agentflow.rows": "agentflow._util.rows",
    "agentflow.runtime.bells": "agentflow.runtime.loops",
    "agentflow.runtime.effects": {
        "Effects": "agentflow.runtime.host.Host",
    },
    "agentflow.runtime.ordered_writes": "agentflow.runtime.networked",
    "agentflow.runtime.seats": "agentflow.runtime.hosted_node",
    "agentflow.runtime.turns": {
        "Turns": "agentflow.runtime.host.Host",
    },
    "agentflow.server.readiness": "agentflow.server.endpoints",
    "agentflow.server.until_ended": "agentflow.server.lifecycle",
    "agentflow.server.work": "agentflow.server.launcher",
    "agentflow.short_tracebacks": "agentflow._util.short_tracebacks",
    "agentflow.simulation.message_types": "agentflow.simulation.manual_control",
    "agentflow.simulation.timers": "agentflow.simulation.world",
    "agentflow.tracebacks": "agentflow.errors.tracebacks",
    "agentflow.transport.described_network": "agentflow.transport.network",
    "agentflow.transport.memory": "agentflow.transport.network",
    "agentflow.views": "agentflow._util.views",
    "agentflow.web.outbox": "agentflow.web.connection",
    "agentflow.web_server": "agentflow.transport.http",
}
"""Each old name with the current module, or with the current name of each member if the module was split.

The modules of a package that moved as a whole need no entries of their own.
"""


def _target(name: str) -> str | dict[str, str] | None:
    """Return what replaces the module `name`, or None if it has not moved."""
    if name in MOVED:
        return MOVED[name]
    package, _, module = name.rpartition(".")
    if not isinstance(current := MOVED.get(package), str):
        return None
    path = getattr(importlib.import_module(current), "__path__", [])
    if PathFinder.find_spec(module, path):
        return f"{current}.{module}"
    return MOVED.get(f"{current}.{module}")  # it has left that package since


class MovedModules:
    """An import finder and loader for the names in `MOVED`.

    It must come first in `sys.meta_path`. Python's own finder would search the folder of a moved package, and load a
    second copy of each of its modules under the old name.
    """

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return a spec for an old name, and None for any other."""
        moved = _target(name) if name.startswith("agentflow.") else None
        return None if moved is None else ModuleSpec(name, self, loader_state=moved)  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create an empty module."""

    def exec_module(self, module: ModuleType) -> None:
        """Replace the empty module by the current one, or fill it with the members of a module that was split."""
        assert module.__spec__ is not None
        moved = module.__spec__.loader_state
        if isinstance(moved, str):
            sys.modules[module.__name__] = importlib.import_module(moved)
            return
        for old, new in moved.items():
            source, _, member = new.rpartition(".")
            setattr(module, old, getattr(importlib.import_module(source), member))
