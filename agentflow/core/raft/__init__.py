"""The Raft consensus algorithm as a pure state machine, without clocks, threads, sockets or files.

`RaftMachine` takes events through `handle` and returns work through `ready`; the caller does the work. This loop drives
three nodes in one process:

>>> names = ["a", "b", "c"]
>>> nodes = {name: RaftMachine(name, RaftConfig(peers=names)) for name in names}
>>> disks, commands = {name: [] for name in names}, {name: [] for name in names}
>>> def run(now):
...     while turns := [(node, ready) for node in nodes.values() if (ready := node.ready())]:
...         for node, ready in turns:
...             if ready.persist:
...                 disks[node.id].append(ready.persist.write)
...                 node.handle(Persisted(ready.persist.id), now)
...             for message in ready.messages + ready.messages_after:
...                 nodes[message.to].handle(Receive(message), now)
...             if ready.committed:
...                 commands[node.id] += [entry.data for entry in ready.committed if entry.data]
...                 node.handle(Applied(ready.committed[-1].index), now)

The node with the earliest deadline campaigns and is elected. Its proposals are committed on every node:

>>> first = min(nodes.values(), key=lambda node: node.deadline)
>>> now = first.deadline
>>> first.handle(Woken(), now)
>>> run(now)
>>> first.handle(Propose((b"x = 1",)), now)
>>> run(now)
>>> first.is_leader, commands
(True, {'a': [b'x = 1'], 'b': [b'x = 1'], 'c': [b'x = 1']})

For each `Ready`, the caller must do the following, in order:

1. Send `messages`. They need not wait for anything.
2. Store the write in `persist` atomically, after all earlier ones. When it is durable, call
   `handle(Persisted(id), now)`, and only then send `messages_after`, which depend on the write.
3. If there is a `snapshot`, restore the state machine from it. Then apply `committed` in order, and report `Applied`.
4. Serve each of `reads` once its index is applied. Retry `lost_reads`.

The caller also passes in each incoming message (`Receive`), and calls `handle(Woken(), now)` when `deadline` is reached.
To restart a node, pass the contents of its disk as `stored`.

How a message is handled
------------------------
`steps.receive` first compares terms: a higher term makes the node a follower. Then `steps.STEPS` selects the handler:

=================  ==============  =====================================
message            role            handler
=================  ==============  =====================================
MsgVote            any role        elections.handle_vote_request
MsgPreVote         any role        elections.handle_vote_request
MsgVoteResp        candidate       elections.handle_vote_response
MsgPreVoteResp     pre-candidate   elections.handle_vote_response
MsgProp            any role        proposals.handle_proposal
MsgApp             all but leader  follower.handle_append
MsgAppResp         leader          replication.handle_append_response
MsgHeartbeat       all but leader  follower.handle_heartbeat
MsgHeartbeatResp   leader          replication.handle_heartbeat_response
MsgSnap            all but leader  follower.handle_snapshot
MsgReadIndex       leader          reads.handle_read_index
MsgReadIndexResp   follower        reads.handle_read_index_response
MsgTransferLeader  leader          elections.handle_transfer
MsgTimeoutNow      follower        elections.handle_timeout_now
=================  ==============  =====================================

`machine.HANDLERS` is the same kind of table for events such as `Propose`, `Read` and `Transfer`.

**A vote request** with a higher term:

1. `steps._handle_higher_term` drops it if the node has recently heard from a leader (`elections.ignores_candidate`).
   Otherwise `elections.become_follower` enters the new term, in which the node has not voted.
2. `elections.handle_vote_request` grants the vote if the candidate's log is at least as up-to-date as the node's own
   (`RaftLog.is_up_to_date`), and records it in `vote`.
3. `RaftState.post` queues the response with the messages that wait for the disk.
4. `ready.take_ready` returns the term and the vote in `persist`, and the response in `messages_after`.

**A proposal**:

1. `proposals.propose` rejects it unless the node is leader. `replication.append` adds the entries to the log, and
   `replication.send_entries` sends them to the followers.
2. `follower.handle_append` checks that the preceding entry matches, appends the entries, and acknowledges them once
   they are durable. The leader's own acknowledgement comes from `durability.persisted`.
3. `replication.handle_append_response` counts the acknowledgements. When a quorum has stored the entries,
   `replication.advance_commit` commits them, and the next appends carry the commit index to the followers.
4. `ready.take_ready` returns them in `committed`, and `durability.applied` records that they were applied.

Differences from etcd-io/raft
-----------------------------
The design follows etcd-io/raft (https://github.com/etcd-io/raft), by the etcd Authors, which is under the Apache
License 2.0 (Apache-2.0). `progress` follows its `tracker/progress.go` method by method.

The messages and rules are etcd's, and are tested against its test data (`tests/external/etcd_raft.py`), except that:

- There are no ticks: time is in seconds, and the machine exposes its next deadline. By default the election timeout is
  drawn from [T/2, T), not from [T, 2T).
- `Persisted` and `Applied` replace `Advance`. Several writes may be in progress, as with etcd's `AsyncStorageWrites`.
- A request that cannot be accepted raises an exception with the reason: `NotLeader`, `QueueFull` or `Refused`.
- Vote requests and responses carry the commit index (`commit_by_votes`), as in TiKV's raft-rs.
- The leader appends an empty entry after each membership change (`seal_changes`). Once that is committed, removed
  members can be shut down.
- A snapshot that gets no response is sent again (`snapshot_timeout_ms`).

To read the code, start with the data in `messages` and `state`. Continue with `steps`, `elections`, `replication` and
`follower`, then `ready` and `durability`, and finally `membership` and `reads`. `quorum`, `confchange` and `log` stand
alone. Comments cite the *Raft paper* (Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm",
extended version) and the *thesis* (Ongaro, "Consensus: Bridging Theory and Practice").
"""

from agentflow.core.machine import Persisted as Persisted
from agentflow.core.machine import PersistFailed as PersistFailed
from agentflow.core.machine import Stalled as Stalled
from agentflow.core.machine import Woken as Woken
from agentflow.core.raft.confchange import Change as Change
from agentflow.core.raft.confchange import ChangeKind as ChangeKind
from agentflow.core.raft.confchange import ConfigChange as ConfigChange
from agentflow.core.raft.confchange import Transition as Transition
from agentflow.core.raft.config import RaftConfig as RaftConfig
from agentflow.core.raft.events import CommitAdvanced as CommitAdvanced
from agentflow.core.raft.events import ConfigChanged as ConfigChanged
from agentflow.core.raft.events import EntriesApplied as EntriesApplied
from agentflow.core.raft.events import PeerStatus as PeerStatus
from agentflow.core.raft.events import RaftEvent as RaftEvent
from agentflow.core.raft.events import Role as Role
from agentflow.core.raft.events import RoleChanged as RoleChanged
from agentflow.core.raft.events import SnapshotInstalled as SnapshotInstalled
from agentflow.core.raft.events import VoteCounted as VoteCounted
from agentflow.core.raft.events import Voted as Voted
from agentflow.core.raft.inputs import Applied as Applied
from agentflow.core.raft.inputs import ApplyConfig as ApplyConfig
from agentflow.core.raft.inputs import Campaign as Campaign
from agentflow.core.raft.inputs import Compact as Compact
from agentflow.core.raft.inputs import ForgetLeader as ForgetLeader
from agentflow.core.raft.inputs import Propose as Propose
from agentflow.core.raft.inputs import ProposeConfig as ProposeConfig
from agentflow.core.raft.inputs import RaftInput as RaftInput
from agentflow.core.raft.inputs import Read as Read
from agentflow.core.raft.inputs import Receive as Receive
from agentflow.core.raft.inputs import SnapshotReported as SnapshotReported
from agentflow.core.raft.inputs import Transfer as Transfer
from agentflow.core.raft.inputs import UnreachableReported as UnreachableReported
from agentflow.core.raft.machine import RaftMachine as RaftMachine
from agentflow.core.raft.messages import ConfState as ConfState
from agentflow.core.raft.messages import Entry as Entry
from agentflow.core.raft.messages import EntryKind as EntryKind
from agentflow.core.raft.messages import HardState as HardState
from agentflow.core.raft.messages import Message as Message
from agentflow.core.raft.messages import RaftMessageType as RaftMessageType
from agentflow.core.raft.messages import Snapshot as Snapshot
from agentflow.core.raft.messages import Stored as Stored
from agentflow.core.raft.messages import Write as Write
from agentflow.core.raft.ready import Ready as Ready
from agentflow.core.raft.state import ReadState as ReadState
from agentflow.core.raft.state import SoftState as SoftState
from agentflow.core.raft.status import RaftStatus as RaftStatus
