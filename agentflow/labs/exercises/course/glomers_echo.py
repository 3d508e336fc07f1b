"""Exercise: challenge 1 of Gossip Glomers, echo."""

from agentflow.labs.exercises.challenges import PROTOCOL, challenge
from agentflow.labs.exercises.exercise import Exercise
from agentflow.labs.exercises.runner import Test

STATEMENT = """
# Echo

Write `Echo`, a server that returns what a client sends. It answers `{"type": "echo", "echo": "hello"}` with
`{"type": "echo_ok", "echo": "hello"}`.
"""

SKELETON = """
class Echo:
    def on_echo(self, msg, source, ctx):
        raise NotImplementedError("reply with the same text")
"""

EXERCISE = Exercise(
    name="glomers_echo",
    statement=STATEMENT + PROTOCOL,
    skeleton=SKELETON,
    tests=[Test("1: echo", challenge("echo", nodes=1, seconds=10, rate=5), seeds=range(2))],
)
