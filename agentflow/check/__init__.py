"""Judges: pure functions that read what happened and return a `Verdict`.

A run leaves a trace (`core.record`), and clients leave a history. A judge reads them and says `ok`, `violated` with the
first bad thing and its evidence, or `unknown`. No judge reads a clock, draws a random number or opens anything.

- `judge_raft`: Raft's safety, acknowledged commands, fresh reads, and liveness after faults. `raft_panel` does the same
  while the run goes on.
- `check_linearizable`: one order that explains what clients saw, for registers, keys and your own models.
- `judge_once`: a command that was sent twice took effect once. `judge_tables` says so of all masters, with whether their
  tables agree and whether workers did what is called done there.
- `judge_running`, `judge_addresses`, `judge_links`: nodes that a user wrote raise nothing, and send only to nodes that
  exist and that are their neighbours.
- `always`, `never`, `eventually`, `linearizable`: properties of one's own. `Asking` asks them about one `State` of the nodes after
  another.
- `judge_decisions`: what nodes gave to `ctx.decide` agrees, and was proposed.
- `judge_scheduling`, `judge_messaging`: tasks end once, agents get their messages in order.
- `ddmin`: fewer faults that still fail.

A trace of Raft, from `judge_raft` in `raft.py`:

1. `Panel.feed` passes each record to `RaftView.update`, which follows every master's disk, log and role (`NodeView`,
   `LogView`) and names the fact that the record tells.
2. Each `Judge` that lists this fact in `facts` gets it in `look`, and calls `blame` if its promise is broken. The
   judges are in `raft_safety.py`, `raft_disks.py` and `raft_service.py`. A new one is a class there, named in
   `raft.SAFETY`.
3. `Panel.finish` sums up their verdicts. The time it takes is linear in the trace.

A history, from `check_linearizable`:

1. `history_rows.py` reads tables, with `history_columns.py` and `history_events.py`; `own_history.py` reads the requests
   of nodes, with `history_requests.py`. `history_meaning.py` interprets the answers for the model, and `by_key` splits
   the operations.
2. `OrderSearch` looks for an order of each key's operations, in turns and within a budget of steps. `key_values.py`,
   with `appends.py` and `intervals.py`, makes it fast for keys and registers; other models use `ModelProblem`.
3. Where there is no order, `explain.explained` looks for the few operations that show it.
"""

from agentflow.check.history import Failed, History, Invoked, Operation, Returned, Uncertain
from agentflow.check.judge import Judge, Panel
from agentflow.check.linearizable import check_linearizable
from agentflow.check.linearizable_nodes import linearizable
from agentflow.check.masters_tables import Held, judge_tables
from agentflow.check.messaging import MailFact, MessagingJudge, judge_messaging
from agentflow.check.models import ANY, KeyValue, Model, Register
from agentflow.check.once import judge_once
from agentflow.check.own_nodes import judge_addresses, judge_links, judge_running
from agentflow.check.properties import Property, agreement, always, eventually, never, validity
from agentflow.check.raft import judge_raft, raft_panel
from agentflow.check.raft_disks import DiskKeeps, OneVote, PersistBeforeSpeaking
from agentflow.check.raft_safety import (
    AppliedOnce,
    CommitMonotone,
    CommitStored,
    ElectionSafety,
    LeaderAppendOnly,
    LeaderCompleteness,
    LogMatching,
    StateMachineSafety,
)
from agentflow.check.raft_service import AcknowledgedKept, LivesAfterHealing, ReadsFresh
from agentflow.check.raft_view import RaftView
from agentflow.check.scheduling import SchedulingJudge, TaskFact, judge_scheduling
from agentflow.check.shrink import ddmin
from agentflow.check.state import Asked, InFlight, State
from agentflow.check.verdict import Outcome, Reproduction, Verdict

__all__ = [
    "ANY",
    "AcknowledgedKept",
    "AppliedOnce",
    "Asked",
    "CommitMonotone",
    "CommitStored",
    "DiskKeeps",
    "ElectionSafety",
    "Failed",
    "Held",
    "History",
    "InFlight",
    "Invoked",
    "Judge",
    "KeyValue",
    "LeaderAppendOnly",
    "LeaderCompleteness",
    "LivesAfterHealing",
    "LogMatching",
    "MailFact",
    "MessagingJudge",
    "Model",
    "OneVote",
    "Operation",
    "Outcome",
    "Panel",
    "PersistBeforeSpeaking",
    "Property",
    "RaftView",
    "ReadsFresh",
    "Register",
    "Reproduction",
    "Returned",
    "SchedulingJudge",
    "State",
    "StateMachineSafety",
    "TaskFact",
    "Uncertain",
    "Verdict",
    "agreement",
    "always",
    "check_linearizable",
    "ddmin",
    "eventually",
    "judge_addresses",
    "judge_links",
    "judge_messaging",
    "judge_once",
    "judge_raft",
    "judge_running",
    "judge_scheduling",
    "judge_tables",
    "linearizable",
    "never",
    "raft_panel",
    "validity",
]
