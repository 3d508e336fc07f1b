"""A register that a majority keeps: it is read and written as if there were one copy.

Whoever reads or writes asks a majority for the latest copy first, and has a majority keep the result before it answers. A
copy is `(version, value)`, and a version `(number, name of the writer)`.
"""

from agentflow.check.history import Operation
from agentflow.check.linearizable import check_linearizable
from agentflow.check.properties import always, eventually
from agentflow.labs.algorithms.algorithm import MAJORITY, Algorithm, Source


class AbdRegister:
    def on_start(self, ctx):
        self.stable = {"copy": ((0, ""), None)}
        self.tasks = []  # what my user wanted

    def on_local(self, wish, ctx):  # ("read", None) or ("write", value)
        function, value = wish
        task = {
            "function": function,
            "value": value,
            "asked": ctx.now,
            "answered": None,
            "request": ctx.request,
        }
        self.tasks.append({**task, "copies": {ctx.id: self.stable["copy"]}, "keepers": [ctx.id]})
        ctx.broadcast({"type": "ASK", "task": len(self.tasks) - 1})

    def on_ASK(self, msg, source, ctx):
        ctx.reply({"type": "COPY", "task": msg["task"], "copy": self.stable["copy"]})

    def on_COPY(self, msg, source, ctx):
        task = self.tasks[msg["task"]]
        task["copies"][source] = msg["copy"]
        if len(task["copies"]) == self.majority(ctx):
            (number, writer), value = max(task["copies"].values())
            if task["function"] == "write":
                number, writer, value = number + 1, ctx.id, task["value"]
            task["value"] = value
            self.keep(((number, writer), value))
            ctx.broadcast({"type": "KEEP", "task": msg["task"], "copy": ((number, writer), value)})

    def on_KEEP(self, msg, source, ctx):
        self.keep(msg["copy"])
        ctx.reply({"type": "KEPT", "task": msg["task"]})

    def keep(self, copy):
        self.stable["copy"] = max(copy, self.stable["copy"])

    def on_KEPT(self, msg, source, ctx):
        task = self.tasks[msg["task"]]
        if source not in task["keepers"]:
            task["keepers"].append(source)
            if len(task["keepers"]) == self.majority(ctx):
                self.answer(task, ctx)

    def answer(self, task, ctx):
        task["answered"] = ctx.now
        ctx.reply(task["value"], to=task["request"])

    def majority(self, ctx):
        return (len(ctx.peers) + 1) // 2 + 1


def history(state):
    """What the users did, and when: a read that has no answer yet saw nothing."""
    return [
        Operation(
            process=f"{name} {number}",
            function=task["function"],
            argument=task["value"] if task["function"] == "write" else None,
            result=task["value"] if task["function"] == "read" else None,
            invoked=task["asked"],
            returned=task["answered"],
        )
        for name, node in state.items()
        for number, task in enumerate(node.tasks)
        if task["function"] == "write" or task["answered"] is not None
    ]


@always
def linearizable(state):
    verdict = check_linearizable(history(state), "register")
    assert not verdict.is_violated, verdict.explanation


@eventually(within=10)
def everybody_is_answered(state):
    return all(task["answered"] is not None for node in state.values() for task in node.tasks)


abd_register = Algorithm(
    "ABD register",
    AbdRegister,
    source=Source(
        "Hagit Attiya, Amotz Bar-Noy and Danny Dolev",
        "Sharing Memory Robustly in Message-Passing Systems",
        "Journal of the ACM 42(1)",
        1995,
    ),
    do=[("a", ("write", "x")), ("b", ("read", None)), ("c", ("read", None))],
    properties=[linearizable, everybody_is_answered],
    assumes=[MAJORITY],
    survives={"lose": 1, "duplicate": 1},
)


@abd_register.rule(
    "readers write too",
    "A value that only one node has may be read once, and then not be found by the next reader.",
    do=[("b", ("read", None)), ("c", ("read", None))],
)
class OnlyReads(AbdRegister):
    def on_start(self, ctx):
        super().on_start(ctx)
        if ctx.id == "a":  # it has begun to write, and nobody else has the value yet
            self.stable["copy"] = ((1, "a"), "x")
            self.tasks = [{"function": "write", "value": "x", "asked": 0.0, "answered": None}]

    def on_COPY(self, msg, source, ctx):
        task = self.tasks[msg["task"]]
        if task["function"] == "write":
            super().on_COPY(msg, source, ctx)
        elif task["answered"] is None:
            _, task["value"] = max(msg["copy"], self.stable["copy"])
            self.answer(task, ctx)


@abd_register.rule(
    "a majority", "Without a node that both have asked, a reader does not learn of the writer."
)
class OneIsEnough(AbdRegister):
    def on_local(self, wish, ctx):
        super().on_local(wish, ctx)
        task = self.tasks[-1]
        task["value"] = task["value"] or self.stable["copy"][1]
        self.answer(task, ctx)
