"""A worker process: its main loop, and the program's handle to it.

A process runs one call at a time. It replies with any number of log records and messages, followed by one
outcome. The next call may already wait in its pipe; see `claims`.
A call that asks for them may also receive messages. A second pipe carries questions about the running call,
which a thread of the process answers.

loky starts the process without `fork`, with the program's `sys.path`, and without running the program's
script again.
"""

from __future__ import annotations

import _thread
import contextlib
import multiprocessing
import os
import pickle
import signal
import sys
import threading
import time
from collections.abc import Callable, Sequence
from multiprocessing.connection import Connection, wait
from typing import Any, Final

from agentflow._util.patching import FOR_TASKS
from agentflow._util.system import janitor
from agentflow._util.system.forks import Process, this_process
from agentflow.executors.claims import claim
from agentflow.executors.interpreter_settings import OVERRIDES
from agentflow.executors.leaks import detector
from agentflow.executors.nested_processes import globals_in_main, set_start_method
from agentflow.executors.remote import Packed, pack_outcome, run_captured
from agentflow.executors.run_folder import RUN_FOLDER
from agentflow.executors.spawning import (
    loky_process,
    sigint_blocked,
    start_worker,
    thread_limits,
    unblock_sigint,
)
from agentflow.executors.threads import end_child
from agentflow.executors.variables import Changes, changes_between, follow_variables, variables_here
from agentflow.serialization.pickling import dumps, unpack_call
from agentflow.task_output.log_records import deliver, settings

READY, RECORD, MESSAGE, LEAK, OUTCOME, SKIPPED = range(6)
"""The kinds of frames that a process sends. Each frame begins with one of these bytes."""

POLL_SECS: Final = 0.25
"""How often a waiting thread checks that the process is alive.

A task's child may keep the pipe open after it dies.
"""

IDLE_SECS: Final = 1.0
"""How long a process waits without a call before it clears its caches."""


class ProcessDied(Exception):
    """The process has exited. The message describes how."""


class WorkerProcess:
    """A process that runs calls.

    If the program exits without calling `stop`, it is killed with all its descendants.

    Parameters
    ----------
    processes : int
        The number of worker processes that share the machine's cores.
    environment : object
        The state that it inherited, which its owner compares to find outdated processes.
    preload : sequence of str
        The modules that it imports as it starts.

    Attributes
    ----------
    leaked_bytes : int
        How much it has grown, once that is so much that it should be replaced.
    """

    def __init__(self, processes: int, environment: object, preload: Sequence[str]) -> None:
        self.environment = environment
        self.leaked_bytes = 0
        self._is_ready = False
        self._variables = variables_here()
        self._connection, child_end = multiprocessing.Pipe()
        self._questions, asked_end = multiprocessing.Pipe()
        self._ask_lock = threading.Lock()
        self._is_answer_due = False
        method = multiprocessing.get_start_method(allow_none=True)
        self._mark = janitor.new_mark()
        self._process = loky_process()(
            target=start_worker,
            args=(preload, child_end, asked_end, method, self._mark),
            name="agentflow-worker",
            env=thread_limits(processes),
        )
        with sigint_blocked(), child_end, asked_end:
            self._process.start()
        self.pid: int = self._process.pid
        self._lock = threading.Lock()
        self._send_lock = threading.Lock()
        self.is_stopped = False
        janitor.register(self._mark)

    def await_ready(self) -> bool:
        """Wait briefly for the process to start, and return whether it has. Raise `ProcessDied` if it has exited."""
        if self._is_ready:
            if wait([self._process.sentinel], 0):
                raise self._death()
        else:
            self._is_ready = self._receive() is not None
        return self._is_ready

    def submit(
        self,
        call: bytes,
        capture: int,
        setup: Callable[[], None] | None,
        allowance: int,
        run: str | None,
        claim_path: str = "",
    ) -> None:
        """Have the process run `setup` and then a pickled call. This may block until its previous call has ended.

        For `allowance`, see `LeakDetector`. The working folder is restored first, unless the previous call belongs to
        the same `run`. With a `claim_path`, the process skips the call unless it can claim that.
        """
        before, self._variables = self._variables, variables_here()
        changes = changes_between(before, self._variables)
        self.send((claim_path, changes, call, capture, dumps(settings()), setup, allowance, run))

    def await_outcome(self, receive: Callable[[Any], None] | None) -> Packed | None:
        """Return the outcome of the oldest call, or None if it was skipped. Raise `ProcessDied` if there is none.

        Meanwhile, log records go to this program's handlers, and messages from `send_to_program` go to `receive`.
        """
        while True:
            frame = self._receive()
            if frame is None:
                continue
            body = frame[1:]
            if frame[0] == OUTCOME:
                packed: Packed = pickle.loads(body)
                return packed
            if frame[0] == SKIPPED:
                return None
            if frame[0] == RECORD:
                deliver(body)
            elif frame[0] == LEAK:
                self.leaked_bytes = int(body)
            elif receive is not None:
                receive(pickle.loads(body))

    def send(self, message: Any) -> None:
        """Send a message to `receive_from_program`, from any thread. `await_outcome` reports a death."""
        with self._send_lock, contextlib.suppress(OSError):
            self._connection.send_bytes(pickle.dumps(message))

    def ask(self, question: tuple[Any, ...], timeout_secs: float) -> Any:
        """Return what the process's `on_question` handler answers, or None if it has none yet or has died.

        Raise `TimeoutError` if it does not answer in time. Any thread may call this.
        """
        deadline = time.monotonic() + timeout_secs
        with (
            self._ask_lock,
            contextlib.suppress(EOFError, ConnectionError),
        ):  # `await_outcome` reports a death
            if self.is_stopped:
                return None
            if self._is_answer_due:  # that of an earlier question, which timed out
                self._read_answer(deadline)
            self._questions.send(question)
            self._is_answer_due = True
            return self._read_answer(deadline)
        return None

    def _read_answer(self, deadline: float) -> Any:
        if not self._questions.poll(max(0.0, deadline - time.monotonic())):
            raise TimeoutError(f"process {self.pid} did not answer")
        self._is_answer_due = False
        return self._questions.recv()

    def kill(self) -> None:
        """Kill the process and its descendants. The thread that is waiting for it gets `ProcessDied`."""
        with self._lock:
            # Its pid cannot be reused until it has been joined.
            if not self.is_stopped and self._process.is_alive():
                janitor.kill_tree(self.pid)

    def stop(self) -> None:
        """Kill the process, wait for it to exit, and close the pipe.

        Only the thread that uses the process may call this.
        """
        self.kill()
        with self._lock:
            self.is_stopped = True
            self._process.join()
        janitor.kill_marked({self._mark})  # orphaned descendants are no longer in the tree
        with self._send_lock:
            self._connection.close()
        with self._ask_lock:
            self._questions.close()
        janitor.unregister(self._mark)

    def _receive(self) -> bytes | None:
        """Return the next frame, or None if none arrives within `POLL_SECS`."""
        try:
            if self._connection.poll(POLL_SECS):
                return self._connection.recv_bytes()
            with self._lock:
                if self._process.is_alive() or self._connection.poll():
                    return None
        except (EOFError, OSError):
            raise self._death() from None
        raise self._death()

    def _death(self) -> ProcessDied:
        with self._lock:
            self._process.join(POLL_SECS)
            code = self._process.exitcode
        if code is None:
            return ProcessDied("it closed its pipe")
        if code >= 0:
            return ProcessDied(f"it exited with status {code}")
        name = signal.Signals(-code).name if -code in set(signal.Signals) else f"signal {-code}"
        hint = ", which the operating system sends when memory runs out" if name == "SIGKILL" else ""
        return ProcessDied(f"it was ended by {name}{hint}")


# --- in the process ---------------------------------------------------------------------------------------


class _Program:
    """The process's end of the pipe."""

    connection: Connection
    answer: Callable[..., Any] | None = None
    lock = threading.Lock()
    idle_callbacks: Final[list[Callable[[], None]]] = []
    changes: Final[Changes] = {}
    """Those of the program's environment variables that have not been applied yet."""
    variables: Final[Changes] = {}
    """Those with which the process started, and the changes that have been applied."""


def given_variables() -> dict[str, str]:
    """Return the environment variables that a worker process would have if no call had changed any."""
    return {name: value for name, value in _Program.variables.items() if value is not None}


def send_to_program(message: Any) -> None:
    """Send a picklable message from a worker process to the running call's `receive`. It is thread-safe."""
    _send(MESSAGE, pickle.dumps(message, protocol=5))


def receive_from_program() -> Any:
    """Wait for a message from `WorkerProcess.send`. A call must read all that are sent to it before it returns."""
    return pickle.loads(_Program.connection.recv_bytes())


def on_idle(callback: Callable[[], None]) -> None:
    """Register a callback that a worker process runs when it has been idle for `IDLE_SECS`."""
    _Program.idle_callbacks.append(callback)


def on_question(answer: Callable[..., Any]) -> None:
    """Set the function that answers `WorkerProcess.ask`, with the question as its arguments.

    It is not sent with the question, since importing it beside the imports of a call could deadlock.
    """
    _Program.answer = answer


def _send(kind: int, body: bytes) -> None:
    with _Program.lock:
        _Program.connection.send_bytes(bytes([kind]) + body)


def serve(connection: Connection, questions: Connection, start_method: str | None, mark: int) -> None:
    """Run the calls that the program sends, until it ends."""
    janitor.carry_mark(mark)
    set_start_method(start_method)
    # Once it has freed a block of this size, glibc keeps the buffers of one call for the next, instead of returning them to
    # the system and faulting them in again; see M_MMAP_THRESHOLD in mallopt(3).
    bytes(1 << 23)
    FOR_TASKS.hold(serve)  # also after a task has closed a cluster of its own
    # Jupyter sends an interrupt to the kernel's whole process group.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    unblock_sigint()
    if sys.platform != "win32":
        os.set_inheritable(connection.fileno(), False)
        os.set_inheritable(questions.fileno(), False)
    # Not `threading.Thread`: a task that joins all other threads would wait for this one.
    _thread.start_new_thread(_answer, (questions,))
    _Program.connection, origin = connection, this_process()
    OVERRIDES.owns_process = True
    RUN_FOLDER.begin()
    _Program.variables.update(variables_here())
    try:
        _send(READY, b"")
        has_leaked = False
        while True:
            if not connection.poll(IDLE_SECS):
                _clear_caches()
            outcome = _run_next(connection, origin, has_leaked=has_leaked)
            if outcome is None:
                _send(SKIPPED, b"")
            else:
                has_leaked = _reply(outcome)
            del outcome  # it may be large
    except (EOFError, ConnectionError):
        # The program has ended. Threads and processes that tasks left behind must not keep this one alive.
        janitor.kill_marked({mark})
        janitor.kill_tree(os.getpid())


def _answer(questions: Connection) -> None:
    with contextlib.suppress(EOFError, OSError):  # the program has ended, which the main thread handles
        while True:
            question = questions.recv()
            questions.send(None if _Program.answer is None else _Program.answer(*question))


def _clear_caches() -> None:
    for callback in _Program.idle_callbacks:
        callback()


def _reply(outcome: bytes) -> bool:
    """Send an outcome, and return whether this process should be replaced."""
    if leaked := detector.leaked_bytes(len(outcome), _clear_caches):
        _send(LEAK, b"%d" % leaked)
    _send(OUTCOME, outcome)
    return bool(leaked)


def _run_next(connection: Connection, origin: Process, *, has_leaked: bool) -> bytes | None:
    """Receive a call and return its pickled outcome; None if it was withdrawn, or this process is about to be killed."""
    claim_path, changes, *call = pickle.loads(connection.recv_bytes())
    _Program.changes.update(changes)
    if has_leaked or (claim_path and not claim(claim_path)):
        return None
    return _run_call(origin, *call)


def _run_call(
    origin: Process,
    data: bytes,
    capture: int,
    program: bytes,
    setup: Callable[[], None] | None,
    allowance: int,
    run: str | None,
) -> bytes:
    """Unpack a call, run it, and return its pickled outcome."""
    detector.allowance = allowance

    def work() -> Any:
        RUN_FOLDER.enter_run(run)
        follow_variables(_Program.changes)
        _Program.variables.update(_Program.changes)
        _Program.changes.clear()
        if setup is not None:
            setup()
        call = unpack_call(data)
        with globals_in_main(call):
            return call()

    name = f"process {os.getpid()}"
    outcome, _ = run_captured(
        work, capture, program, thread=name, owns_process=True, send=lambda record: _send(RECORD, record)
    )
    if not origin.is_here:
        end_child(outcome.error)
    return pickle.dumps(pack_outcome(outcome))
