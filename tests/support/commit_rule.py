"""Asks a leader's `Tracker` which index is committed, given what each voter has acknowledged."""

from agentflow.core.raft.messages import ConfState
from agentflow.core.raft.progress import Inflights, Progress
from agentflow.core.raft.tracker import Tracker


def joint_committed_index(incoming, outgoing, acked):
    tracker = Tracker(1, None)
    tracker.conf = ConfState(voters=tuple(incoming), voters_outgoing=tuple(outgoing))
    for voter in (*incoming, *outgoing):
        match = acked.get(voter, 0)
        tracker.progress[voter] = Progress(match=match, next=match + 1, inflights=Inflights(1, None))
    return tracker.committed()


def committed_index(voters, acked):
    return joint_committed_index(voters, (), acked)
