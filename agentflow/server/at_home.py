"""Running a node of a home: the folder says all that its process needs to know."""

from __future__ import annotations

import contextlib
import logging
import os
import sys
import threading
import traceback
from typing import NoReturn

from agentflow.core.raft import RaftConfig
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.deploy.worker_spec import WorkerSpec
from agentflow.errors import NoSuchNode
from agentflow.ids import NodeId
from agentflow.remote import node_lock
from agentflow.remote.home import Home, HomeSettings, NodeFile
from agentflow.remote.values import home_locks, home_values
from agentflow.server.master import MasterProcess
from agentflow.server.task_programs import ending_programs_at_home
from agentflow.server.until_ended import log_to_stderr, run_until_ended
from agentflow.server.worker import WorkerProcess
from agentflow.storage.sqlite import SqliteDisk
from agentflow.transport.tcp import Address, Credentials

__all__ = ["be_node"]

LOOPBACK: Address = ("127.0.0.1", 0)

DISK_SECS = 10.0
"""How long a master waits for others to let go of its disk."""

REQUEST_SECS = 0.1
"""How often a node on Windows looks whether it is asked to end."""

_log = logging.getLogger("agentflow")


def be_node(home: Home, node_id: NodeId, lock: int, why: str = "") -> NoReturn:
    """Be a node of a home, then end the process, whatever threads its tasks left.

    `lock` is what `home.lock_node` returned, and `why` says why the node is started again.
    """
    status = 1
    try:
        log_to_stderr(node_id)
        if why:
            _log.warning("%s is started again: %s", node_id, why, extra={"node": node_id})
        status = _run(home, node_id, lock)
    except BaseException:
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(status)


def _run(home: Home, node_id: NodeId, lock: int) -> int:
    settings, before = home.settings(), home.node(node_id)
    life = 1 if before is None else before.life + 1
    home.mark_stopped(node_id, False)
    told = NodeFile("", 0, life)
    home.write_node(node_id, told)
    process = _process(home, node_id, settings, life)

    def begin() -> None:
        nonlocal told
        address = _start(home, process, settings, life)
        told = NodeFile(*address, life)
        home.write_node(node_id, told)
        _log.info("%s listens at %s:%s", node_id, *address)

    def look() -> None:
        # Without its files nobody can find this process any more, or end it. Windows deletes none that is open.
        if home.node(node_id) is None if sys.platform == "win32" else not os.fstat(lock).st_nlink:
            process.end("its home was deleted")
            return
        try:
            node_lock.repair(lock)
            if home.node(node_id) is None and os.path.exists(home.node_file(node_id)):
                home.write_node(node_id, told)
        except OSError as error:
            _log.debug("%s could not check or repair its files: %s", node_id, error)

    if sys.platform == "win32":
        request = node_lock.end_request(home.lock_file(node_id))

        def await_request() -> None:
            while not process.ended.wait(REQUEST_SECS):
                if os.path.exists(request):
                    process.end("it was told to")

        threading.Thread(target=await_request, name="agentflow-end-request", daemon=True).start()
    with ending_programs_at_home(lock, life) if node_id in settings.workers else contextlib.nullcontext():
        return run_until_ended(process, begin, settings.linger_secs, look)


def _process(home: Home, node_id: NodeId, settings: HomeSettings, life: int) -> MasterProcess | WorkerProcess:
    kind = MasterProcess if node_id in settings.masters else WorkerProcess
    if kind is WorkerProcess and node_id not in settings.workers:
        raise NoSuchNode(f"{home.folder} has no node {node_id!r}", node=node_id)

    return kind(
        node_id,
        began=settings.began,
        credentials=Credentials(home.certificate_of(node_id)),
        address_of=home.address_of,
        masters=dict.fromkeys(settings.masters),
        trace_limit=settings.trace_limit,
    )


def _start(home: Home, process: MasterProcess | WorkerProcess, settings: HomeSettings, life: int) -> Address:
    health, address = HealthCheckConfig(**settings.health), process.listen(LOOPBACK)
    if isinstance(process, MasterProcess):
        raft, master = RaftConfig(**settings.raft), process

        def open_disk() -> SqliteDisk:
            # Nobody else is this node, as its lock says; but a client may be reading what it stored before.
            return SqliteDisk(home.disk_of(master.id), master.id, wait_secs=DISK_SECS)

        if hasattr(os, "sched_getaffinity") and len(os.sched_getaffinity(0)) > 1:
            master.stay_awake()
        seed = settings.seed * 1_000_003 + life
        is_empty = not home.has_values()
        process.start(lambda: master.add(raft, health, open_disk, seed, is_store_empty=is_empty))
        return address
    offer, worker = settings.workers[process.id], process
    spec = WorkerSpec(**{name: getattr(offer, name) for name in offer.__struct_fields__})
    values = home_values(home)
    process.start(
        lambda: worker.add(
            spec,
            health,
            values,
            life=life,
            home=home,
            locks_url=home_locks(home, settings),
            lock_ttl_secs=settings.lock_ttl_secs,
            max_result_bytes=settings.max_result_bytes,
            processes=sum(
                each.max_tasks for each in settings.workers.values() if each.executor == "processes"
            ),
        ),
    )
    return address
