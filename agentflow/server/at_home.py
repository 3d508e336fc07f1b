"""Runs a node of a home, which reads all its settings from the folder."""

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
from agentflow.errors import InvalidConfig, NoSuchNode
from agentflow.ids import NodeId
from agentflow.remote.homes import node_lock
from agentflow.remote.homes.home import Home, HomeSettings, NodeFile
from agentflow.remote.homes.home_settings import spec_of
from agentflow.remote.values import home_locks, home_values
from agentflow.runtime import busy_polling
from agentflow.server.lifecycle import log_to_stderr, run_until_ended
from agentflow.server.log_rotation import rotate_log
from agentflow.server.master import MasterProcess
from agentflow.server.node import NodeSettings
from agentflow.server.task_programs import ending_programs_at_home
from agentflow.server.worker import WorkerProcess
from agentflow.storage.sqlite import SqliteDisk
from agentflow.transport.tcp import Address, Credentials

LOOPBACK: Address = ("127.0.0.1", 0)

DISK_SECS = 10.0
"""How long a master waits for other processes to close its disk."""

REQUEST_SECS = 0.1
"""How often a node on Windows checks for a request to exit."""

_log = logging.getLogger("agentflow")


def run_node(home: Home, node_id: NodeId, lock: int, why: str = "") -> NoReturn:
    """Run a node of a home, then exit the process even if tasks have left threads running.

    `lock` is the result of `restarts.claim`, and `why` is the reason if this is a restart.
    """
    status = 1
    try:
        log_to_stderr(node_id)
        settings = home.settings()
        is_master = node_id in settings.masters
        if why:
            suspect = "for lack of memory" if is_master else "by one of its tasks"
            _log.warning(
                "%s is started again: %s, perhaps %s", node_id, why, suspect, extra={"node": node_id}
            )
        try:
            status = _run(home, node_id, settings, lock)
        finally:
            # A master that fails by itself, as on a damaged disk, would fail again. `diagnose` shows its error.
            stays_down = is_master or status == 0
            # If its home was deleted, the files at that path belong to another cluster.
            if stays_down and os.fstat(lock).st_nlink:
                home.end_supervision(node_id)
    except BaseException:
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(status)


def _run(home: Home, node_id: NodeId, settings: HomeSettings, lock: int) -> int:
    before = home.node(node_id)
    life = 1 if before is None else before.life + 1
    node_file = NodeFile("", 0, life)
    home.write_node(node_id, node_file)
    process = _process(home, node_id, settings)
    log = os.dup(sys.stderr.fileno())  # a task may redirect the original

    def begin() -> None:
        nonlocal node_file
        address = _start(home, process, settings, life)
        node_file = NodeFile(*address, life)
        home.write_node(node_id, node_file)
        _log.info("%s listens at %s:%s", node_id, *address)

    def check_files() -> None:
        # Without its files, this process cannot be found or stopped. Windows does not delete the open lock
        # file.
        if home.node(node_id) is None if sys.platform == "win32" else not os.fstat(lock).st_nlink:
            process.end("its home was deleted")
            return
        try:
            node_lock.repair(lock)
            if home.node(node_id) is None and os.path.exists(home.node_file(node_id)):
                home.write_node(node_id, node_file)
            rotate_log(home, node_id, log)
        except (OSError, InvalidConfig) as error:
            _log.debug("%s could not check, repair or rotate its files: %s", node_id, error)

    if sys.platform == "win32":
        request = node_lock.end_request(home.lock_file(node_id))

        def await_request() -> None:
            while not process.ended.wait(REQUEST_SECS):
                if os.path.exists(request):
                    process.end("it was asked to exit")

        threading.Thread(target=await_request, name="agentflow-end-request", daemon=True).start()
    with ending_programs_at_home(lock, life) if node_id in settings.workers else contextlib.nullcontext():
        return run_until_ended(process, begin, settings.linger_secs, check_files)


def _process(home: Home, node_id: NodeId, settings: HomeSettings) -> MasterProcess | WorkerProcess:
    if node_id not in settings.masters and node_id not in settings.workers:
        raise NoSuchNode(f"{home.folder} has no node {node_id!r}", node=node_id)
    node = NodeSettings(
        node_id,
        began=settings.began,
        credentials=Credentials(home.certificate_of(node_id)),
        masters=dict.fromkeys(settings.masters),
        trace_limit=settings.trace_limit,
        address_of=home.address_of,
    )
    if node_id not in settings.masters:
        return WorkerProcess(node)

    def open_disk() -> SqliteDisk:
        # The node's lock excludes other masters, but a client may still be reading the disk.
        return SqliteDisk(home.disk_of(node_id), node_id, wait_secs=DISK_SECS)

    raft, health = RaftConfig(**settings.raft), HealthCheckConfig(**settings.health)
    return MasterProcess(node, raft, health, open_disk, is_standalone=False)


def _start(home: Home, process: MasterProcess | WorkerProcess, settings: HomeSettings, life: int) -> Address:
    address = process.listen(LOOPBACK)
    if isinstance(process, MasterProcess):
        master = process
        if busy_polling.is_requested():
            master.enable_busy_polling()
        seed = settings.seed * 1_000_003 + life
        is_empty = not home.has_values()
        process.start(lambda: master.add(seed, is_store_empty=is_empty))
        return address
    spec, worker = spec_of(settings.workers[process.id]), process
    values = home_values(home)
    process.start(
        lambda: worker.add(
            spec,
            HealthCheckConfig(**settings.health),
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
