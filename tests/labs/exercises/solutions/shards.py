import copy

from agentflow.labs.exercises.reference import AtMostOnce, Store


def members(group):
    return [group + letter for letter in "abc"]


class Shards:
    class Controller:
        def on_start(self, ctx):
            self.configurations, self.groups = [[None] * 6], set()

        def on_local(self, request, ctx):
            owners = list(self.configurations[-1])
            if request[0] == "move":
                owners[request[1]] = request[2]
            else:
                self.groups ^= {request[1]}
                share, extra = divmod(6, len(self.groups))
                ranked = sorted(self.groups, key=lambda group: (-owners.count(group), group))
                places = [group for rank, group in enumerate(ranked) for _ in range(share + (rank < extra))]
                for shard, group in enumerate(owners):
                    owners[shard] = places.pop(places.index(group)) if group in places else None
                owners = [group or places.pop() for group in owners]
            self.configurations.append(owners)
            ctx.reply(owners)

        def on_QUERY(self, msg, source, ctx):
            number = msg.get("number", len(self.configurations) - 1)
            if number < len(self.configurations):
                ctx.reply({"type": "CONFIGURATION", "number": number, "owners": self.configurations[number]})

    class Client(Store.Client):
        owners = (None,) * 6

        def servers(self, op, ctx):
            ctx.send("controller", {"type": "QUERY"})
            return members(self.owners[op[1] % 6] or "g1")

        def on_CONFIGURATION(self, msg, source, ctx):
            self.owners = msg["owners"]

    class Server(Store.Server):
        def others(self, ctx):
            return [name for name in members(ctx.id[:-1]) if name != ctx.id]

        def on_start(self, ctx):
            super().on_start(ctx)
            self.group = ctx.id[:-1]
            if not self.state:
                self.state.update(number=0, owners=[None] * 6, shards={}, outgoing={}, missing=[])
            ctx.set_timer("shards", 0.2)

        def on_timer(self, name, ctx):
            if name != "shards":
                super().on_timer(name, ctx)
                return
            ctx.set_timer("shards", 0.2)
            if self.role != "leader":
                return
            state, log = self.state, self.stable["log"]
            if (
                log and log[-1][0] < self.stable["term"]
            ):  # entries of earlier terms commit only with a new one
                self.propose({"type": "NOTHING"}, ctx)
            for shard, data in state["outgoing"].items():
                for server in members(state["owners"][shard]):
                    ctx.send(
                        server, {"type": "SHARD", "number": state["number"], "shard": shard, "data": data}
                    )
            ctx.send("controller", {"type": "QUERY", "number": state["number"] + 1})

        def is_due(self, step):
            state = self.state
            if step["type"] == "CONFIGURATION":
                return (
                    step["number"] == state["number"] + 1 and not state["missing"] and not state["outgoing"]
                )
            if step["type"] == "SHARD":
                return step["number"] == state["number"] and step["shard"] in state["missing"]
            if step["type"] == "RECEIVED":
                return step["number"] == state["number"] and step["shard"] in state["outgoing"]
            return False

        def on_CONFIGURATION(self, msg, source, ctx):
            if self.is_due(msg):
                self.propose(msg, ctx)

        on_RECEIVED = on_CONFIGURATION

        def on_SHARD(self, msg, source, ctx):
            if self.is_due(msg):
                self.propose(msg, ctx)
            elif msg["number"] <= self.state["number"]:
                ctx.reply({"type": "RECEIVED", "number": msg["number"], "shard": msg["shard"]})

        def perform(self, command, ctx):
            state = self.state
            if not (isinstance(command, dict) and "type" in command):
                super().perform(command, ctx)
            elif not self.is_due(command):
                return
            elif command["type"] == "SHARD":
                state["shards"][command["shard"]] = copy.deepcopy(command["data"])
                state["missing"].remove(command["shard"])
            elif command["type"] == "RECEIVED":
                del state["outgoing"][command["shard"]]
            else:
                for shard, (old, new) in enumerate(zip(state["owners"], command["owners"], strict=True)):
                    if old == self.group != new:
                        state["outgoing"][shard] = state["shards"].pop(shard)
                    elif old is None and new == self.group:
                        state["shards"][shard] = {}
                    elif old != self.group == new:
                        state["missing"].append(shard)
                state["number"], state["owners"] = command["number"], command["owners"]

        def run(self, client, call):
            data = self.state["shards"].get(call["op"][1] % 6)
            return None if data is None else AtMostOnce.execute(data, client, call)
