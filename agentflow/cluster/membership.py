"""Adds, drains and removes the nodes of a running cluster, on request or by load, and injects faults."""

from __future__ import annotations

import contextlib
import logging
import threading
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, Final, NamedTuple, Protocol

from agentflow._util.numeric import seconds, whole
from agentflow.backends.backend import Backend
from agentflow.backends.checks import checked_spec, checked_type, following, slots_of
from agentflow.backends.custom_nodes import as_defined_now
from agentflow.backends.worker_spec import WorkerSpec
from agentflow.cluster.commands import Commands
from agentflow.core.control.commands import DrainWorker, MarkUnhealthy, RemoveWorker, ResumeWorker
from agentflow.core.control.placement import new_worker_state
from agentflow.core.control.plane import Plane
from agentflow.core.custom_nodes.topology import naming_hint
from agentflow.core.nodes.messages import sendable
from agentflow.errors import AgentflowError, InvalidConfig, NoSuchNode, Refused, TimedOut
from agentflow.errors.text_secrets import mask_secrets
from agentflow.ids import CLIENT, NodeId, TaskId
from agentflow.introspection.late_annotations import signature_of

MAX_REASON_CHARS: Final = 1000

REGISTER_SECS: Final = 30.0
"""How long a new worker may take to register. Its process may have to start on a busy machine."""


class Membership:
    """Changes the nodes of a cluster. `ClusterAPI` documents the methods of the same names.

    Nodes are given by id or by handle.

    Any thread may call it; it makes each change on the loop.
    """

    def __init__(self, backend: Backend, commands: Commands) -> None:
        self._backend = backend
        self._commands = commands
        self._drained: set[NodeId] = set()
        """The workers that this program has drained. During an election the tables may not show that yet."""

    def node_id(self, node: Any) -> NodeId:
        """Return the id of a node, or raise `NoSuchNode`."""
        self._backend.check_open()
        node_id = getattr(node, "id", node)
        if not isinstance(node_id, str):
            if node is not None:
                hint = naming_hint(node)
            elif self._backend.deployment.master_ids:  # None is usually `cluster.leader`
                hint = "; without a leader, wait until the masters have elected one"
            else:
                hint = "; there are no masters, so `leader` is always None, even if custom nodes elect one"
            raise NoSuchNode(f"name a node by its id or its handle, not by {node!r}{hint}", node=node)
        return self._backend.deployment.check_node(node_id)

    def custom_node_id(self, node: Any, consequence: str) -> NodeId:
        """Return the id of a custom node; for any other node, raise an error that ends with `consequence`."""
        node_id = self.node_id(node)
        if node_id not in self._backend.deployment.custom.factories:
            raise Refused(f"{node_id} is not a custom node, {consequence}")
        return node_id

    # --- Masters --------------------------------------------------------------------------------------------

    def add_master(self, timeout: float | None) -> NodeId:
        """Start a master and wait until it votes."""
        deployment = self._backend.deployment

        def begin() -> NodeId:
            if deployment.leader() is None:
                raise Refused("there is no leader to admit a master; cluster.diagnose() says why")
            return deployment.add_master()

        node_id = self._backend.read(begin)
        if not self._await_change(node_id, lambda: node_id not in deployment.changes.joining, timeout):
            raise TimedOut(
                f"{node_id} did not become a voter{_within(timeout)}. It joins as soon as it can: add_master() waits for it "
                f"again, remove_master({node_id!r}) cancels that, cluster.diagnose() says what prevents it"
            )
        return node_id

    def remove_master(self, master: Any, timeout: float | None) -> None:
        """Remove a master from the configuration and wait until it has stopped."""
        backend, deployment = self._backend, self._backend.deployment
        named = getattr(master, "id", master)
        if isinstance(named, str) and named in deployment.changes.left:
            return  # it left after an earlier call had timed out
        node_id = self.node_id(master)

        def begin() -> None:
            self._check_can_leave(node_id)
            deployment.remove_master(node_id)

        backend.read(begin)
        if self._await_change(node_id, lambda: node_id not in deployment.master_ids, timeout):
            return
        if backend.read(lambda: node_id in deployment.changes.leaving):
            raise TimedOut(
                f"{node_id} has not left{_within(timeout)}. It leaves as soon as the other masters agree on it: "
                f"remove_master({node_id!r}) waits for that again, cluster.diagnose() says what prevents it"
            )
        raise TimedOut(
            f"{node_id} is still a master: no leader could begin to remove it{_within(timeout)}; cluster.diagnose() "
            "says why"
        )

    def _check_can_leave(self, node_id: NodeId) -> None:
        deployment = self._backend.deployment
        voters, changes = deployment.voters, deployment.changes
        if node_id not in deployment.master_ids:
            raise NoSuchNode(
                f"{node_id!r} is not a master; the masters are {', '.join(voters)}", node=node_id
            )
        others = [each for each in voters if each != node_id and each not in changes.leaving]
        if not others:
            raise Refused(f"{node_id} is the only master; close the cluster instead")
        if deployment.leader() == node_id and not any(map(deployment.is_up, others)):
            raise Refused(f"{node_id} leads and no other master is up; restart one first")
        if (missing := changes.missing_without(node_id)) and changes.has_majority():
            raise Refused(
                f"{node_id} cannot leave while {' and '.join(missing)} cannot be reached: the others would lack a majority "
                f"and could not elect a leader. Bring {missing[0]} back or remove it first"
            )

    def _await_change(self, node_id: NodeId, done: Callable[[], bool], timeout: float | None) -> bool:
        """Wait for a master to join or leave. After a timeout or an interrupt, the change continues unattended."""
        backend, is_done = self._backend, False
        try:
            is_done = backend.wait(None, lambda: backend.read(done), timeout)
        finally:
            if not is_done:
                backend.read(lambda: backend.deployment.stop_waiting(node_id))
        return is_done

    def transfer_leadership(self, to: Any, timeout: float | None) -> None:
        """Make a master the leader and wait until it is."""
        backend, deployment = self._backend, self._backend.deployment
        target = self.node_id(to)
        voters = backend.voters()
        if target not in voters:
            raise NoSuchNode(
                f"{target!r} is not a voting master; these are: {', '.join(voters)}", node=target
            )
        if backend.read(lambda: deployment.host.state(target)) != "up":
            raise Refused(f"{target} is not up, so it cannot lead; restart or resume it first")
        if backend.leader() == target:
            return
        backend.read(lambda: deployment.transfer(target))

        def retry() -> None:
            if deployment.leader() not in (None, target):
                deployment.transfer(target)

        # A leader abandons a transfer after one election timeout, even if only one message was lost.
        interval = deployment.raft.election_timeout
        limit = left = 2 * interval if timeout is None else timeout
        while not backend.wait(None, lambda: backend.leader() == target, min(left, interval)):
            left -= interval
            if left <= 0:
                raise TimedOut(f"{target} does not lead after {limit:g} s; cluster.diagnose() says why")
            backend.read(retry)

    # --- Workers --------------------------------------------------------------------------------------------

    def add_worker(
        self,
        group: str = "default",
        *,
        max_tasks: int | None = None,
        cpu_cores: float = 4.0,
        gpu_count: int = 0,
        resources: Mapping[str, float] | None = None,
        attributes: Mapping[str, str | float | bool] | None = None,
        executor: Any = None,
        dedicated: bool = False,
    ) -> NodeId:
        """Start a worker and return its id."""
        backend = self._backend
        backend.check_open()
        backend.deployment.check_starts_workers()
        if executor is not None:
            backend.check_executor(executor)
        checked_type("resources", resources, Mapping, "{'gpu': 1}")
        checked_type("attributes", attributes, Mapping, "{'arch': 'x86_64'}")
        slots = self._default_slots(executor) if max_tasks is None else max_tasks
        spec = checked_spec(
            WorkerSpec(
                group,
                slots,
                cpu_cores,
                gpu_count,
                dict(resources or {}),
                dict(attributes or {}),
                executor,
                dedicated=dedicated,
            )
        )
        if max_tasks is None and backend.deployment.holds_nodes:
            spec = following(spec, backend.deployment.executor_of(spec))
        return backend.read(lambda: backend.deployment.add_worker(spec))

    def _default_slots(self, executor: Any) -> int:
        deployment = self._backend.deployment
        if executor is not None or deployment.executor != "processes":
            return slots_of(executor)
        # The workers of executor="processes" share the cores, so a new one gets as many slots as the others.
        others = [spec.max_tasks for spec in list(deployment.worker_specs.values()) if spec.executor is None]
        return min(others, default=slots_of("processes"))

    def _worker_id(self, worker: Any) -> NodeId:
        worker_id, known = self.node_id(worker), self._backend.deployment.worker_specs
        if worker_id not in known:
            raise NoSuchNode(
                f"{worker_id!r} is not a worker; the workers are {', '.join(known)}", node=worker_id
            )
        return worker_id

    def drain(self, worker: Any) -> bool:
        """Give a worker no more tasks until it is resumed; return whether it was taking tasks."""
        return bool(self._send_drain(DrainWorker(self._worker_id(worker), until_resumed=True)))

    def mark_unhealthy(self, worker: Any, error: object) -> list[TaskId]:
        """Drain a worker, reassign its tasks at once, and return their ids."""
        worker_id = self._worker_id(worker)
        if error is None or (isinstance(error, str) and not error.strip()):
            raise InvalidConfig(
                f"mark_unhealthy needs a reason, as in mark_unhealthy({worker_id!r}, 'disk full')",
                field="error",
            )
        reason = sendable(mask_secrets(str(error)) or type(error).__name__)[:MAX_REASON_CHARS]
        return list(self._send_drain(MarkUnhealthy(worker_id, reason)))

    def _send_drain(self, command: DrainWorker | MarkUnhealthy) -> Any:
        backend = self._backend

        def is_registered() -> bool:
            return backend.read(lambda: command.worker in backend.plane().workers)

        # A worker registers a moment after it has started. If it does not, the masters' reply says so.
        backend.check_can_wait()
        backend.wait(None, is_registered, REGISTER_SECS)
        self._drained.add(command.worker)
        return self._commands.send(CLIENT, command)

    def remove_worker(self, worker: Any, *, drain: bool = True, timeout: float | None = None) -> None:
        """Drain a worker, deregister it and stop it."""
        backend, deployment = self._backend, self._backend.deployment
        worker_id = self._worker_id(worker)

        def is_idle() -> bool:
            state = deployment.plane().workers.get(worker_id)
            return state is None or not state.alive or not state.running

        def stop() -> None:
            backend.retire(worker_id)
            deployment.remove_worker(worker_id)

        if backend.read(lambda: worker_id in deployment.plane().workers):
            if drain:
                self._commands.send(CLIENT, DrainWorker(worker_id))
                backend.wait(None, lambda: backend.read(is_idle), timeout)
            undo = backend.silence_worker(worker_id)
            try:
                self._commands.send(CLIENT, RemoveWorker(worker_id))
            except (AgentflowError, KeyboardInterrupt):
                undo()
                raise
        backend.read(stop)

    # --- Faults ---------------------------------------------------------------------------------------------

    def kill(self, node: Any) -> None:
        """Crash a node."""
        backend, node_id = self._backend, self.node_id(node)

        def crash() -> None:
            backend.retire(node_id)
            backend.deployment.host.crash(node_id, "kill")

        backend.read(crash)

    def restart(self, node: Any) -> None:
        """Restart a node; a custom node gets the current definition of its class."""
        deployment, node_id = self._backend.deployment, self.node_id(node)
        make = deployment.custom.factories.get(node_id)

        def restart() -> None:
            if make is not None and (current := as_defined_now(make)) is not make:
                deployment.remake(node_id, current)
            deployment.host.restart(node_id)

        self._backend.read(restart)

    def pause(self, node: Any) -> None:
        """Suspend a node."""
        node_id = self.node_id(node)
        self._backend.read(lambda: self._backend.deployment.host.pause(node_id))

    def resume(self, node: Any) -> None:
        """Resume a paused node, or else a drained worker."""
        backend, node_id = self._backend, self.node_id(node)
        deployment = backend.deployment

        def is_only_drained() -> bool:
            if node_id not in deployment.worker_specs or deployment.host.state(node_id) == "paused":
                return False
            worker = backend.plane().workers.get(node_id)
            return node_id in self._drained or (worker is not None and worker.draining)

        if backend.read(is_only_drained):
            self._commands.send(CLIENT, ResumeWorker(node_id))
            self._drained.discard(node_id)
        else:
            backend.read(lambda: deployment.host.resume(node_id))

    def slow(self, node: Any, ms: float, to: Any) -> None:
        """Add latency to a node's messages."""
        node_id, destination = self.node_id(node), "" if to is None else self.node_id(to)
        self._backend.change_network(lambda: self._backend.network.slow(node_id, ms, to=destination))

    def partition(self, groups: Iterable[Collection[Any]]) -> None:
        """Partition the network into groups of nodes. A single node counts as a group."""
        sides = [{self.node_id(node) for node in _as_group(group)} for group in groups]
        self._backend.change_network(lambda: self._backend.network.partition(*sides))

    def heal(self) -> None:
        """Restore all links."""
        self._backend.check_open()
        self._backend.change_network(self._backend.network.heal)


def _as_group(group: Any) -> Iterable[Any]:
    return [group] if isinstance(group, str) or not isinstance(group, Iterable) else group


def _within(timeout: float | None) -> str:
    return "" if timeout is None else f" within {timeout:g} s"


# --- Autoscaling --------------------------------------------------------------------------------------------

_log = logging.getLogger("agentflow")

POLL_SECS = 0.1
"""The interval between scaling decisions."""


class _Scalable(Protocol):
    """The cluster's own methods. `Adaptive` calls these, so that a subclass can override them."""

    def add_worker(self, group: str, *, dedicated: bool = False) -> object: ...
    def remove_worker(self, worker: Any, *, timeout: float) -> None: ...


class _Group(NamedTuple):
    """A group without its drained and unhealthy workers. `size` includes those that are starting or down."""

    size: int
    serving: set[NodeId]
    idle: list[NodeId]
    waiting: int
    is_dedicated: bool


class Adaptive:
    """Keeps the number of workers in a group between two limits; returned by `Cluster.adapt`.

    A worker is added only to reach the minimum, or if it could run one of the waiting tasks.

    Its own thread owns its state, and any thread may stop it.

    Attributes
    ----------
    least, most : int
        The minimum and maximum number of workers.
    group : str
        The group.
    idle_secs : float
        How long a worker must be idle before it is removed.
    """

    def __init__(
        self, backend: Backend, cluster: _Scalable, least: int, most: int, group: str, idle_secs: float
    ) -> None:
        low, high, idle = whole(least), whole(most), seconds(idle_secs)
        if low is None or high is None or not 0 <= low <= high or not high:
            raise InvalidConfig(
                f"adapt({least!r}, {most!r}): give the least and the most workers, as in adapt(0, 8)",
                field="most",
            )
        if idle is None or not idle >= 0:
            raise InvalidConfig(f"idle_secs={idle_secs!r} is not a duration", field="idle_secs")
        self.least, self.most, self.group, self.idle_secs = low, high, group, idle
        self._backend, self._cluster = backend, cluster
        self._idle_since: dict[NodeId, float] = {}
        self._end = threading.Event()
        self._thread = threading.Thread(target=self._run, name="agentflow-adapt", daemon=True)
        self._thread.start()

    def __repr__(self) -> str:
        ended = ", stopped" if self._end.is_set() else ""
        return f"<Adaptive {self.group!r}: {self.least} to {self.most} workers{ended}>"

    def stop(self) -> None:
        """Stop scaling, and keep the current workers."""
        self._end.set()
        if self._thread is not threading.current_thread():
            self._thread.join()

    def _run(self) -> None:
        while not self._end.wait(POLL_SECS):
            # Without a leader, or while the cluster is closing, try again at the next interval.
            with contextlib.suppress(AgentflowError):
                self._adapt()

    def _adapt(self) -> None:
        group = self._backend.read(self._read_group)
        if group.size < self.least or (group.waiting and group.size < self.most):
            _log.info("%d tasks wait for group %r: one more worker", group.waiting, self.group)
            self._add_worker(is_dedicated=group.is_dedicated)
            return
        now = time.monotonic()
        self._idle_since = {each: self._idle_since.get(each, now) for each in group.idle}
        if group.waiting:
            return
        for worker, since in self._idle_since.items():
            is_spare = group.size > self.least and len(group.serving - {worker}) >= self.least
            if is_spare and now - since >= self.idle_secs:
                self._cluster.remove_worker(worker, timeout=5.0)
                return

    def _read_group(self) -> _Group:
        deployment, plane = self._backend.deployment, self._backend.plane()
        specs = {each: spec for each, spec in deployment.worker_specs.items() if spec.group == self.group}
        known = [each for each in plane.workers.values() if each.group == self.group]
        is_dedicated = any(spec.dedicated for spec in specs.values())
        if known and not specs:  # a group that has shrunk to nothing stays what it was
            is_dedicated = max(known, key=lambda each: each.lost_at).is_dedicated
        drained = {each.id for each in known if each.awaits_resume}
        workers = [each for each in specs if each not in drained]
        waiting, idle = demand_of(plane, self.group, workers, dedicated=is_dedicated)
        up = {each for each in workers if deployment.host.state(each) == "up"}
        serving = up & {each.id for each in known if each.takes_tasks}
        return _Group(len(workers), serving, idle, waiting, is_dedicated)

    def _add_worker(self, *, is_dedicated: bool) -> None:
        add = self._cluster.add_worker
        # An override that lacks the option decides for itself what kind of worker it adds.
        parameters = signature_of(add).parameters.values()
        has_option = any(each.name == "dedicated" or each.kind is each.VAR_KEYWORD for each in parameters)
        if is_dedicated and has_option:
            add(self.group, dedicated=True)
        else:
            add(self.group)


def demand_of(
    plane: Plane, group: str, workers: list[NodeId], *, dedicated: bool = False
) -> tuple[int, list[NodeId]]:
    """Return the number of waiting tasks that a default worker of the group could run, and the group's idle workers."""
    plain = new_worker_state(WorkerSpec(group, dedicated=dedicated).registration("plain", 0), 0.0)
    waiting = sum(
        lane.size
        for demand in plane.admitted(plane.queue.demands())
        if plain.meets(demand)
        for lane in plane.queue.lanes_of(demand)
    )
    known = [plane.workers[each] for each in workers if each in plane.workers]
    return waiting, [worker.id for worker in known if worker.alive and not worker.running]
