"""Reference solutions for the workloads, and wrong ones. They are kept out of the package, so students do not get them."""


def ok(msg, **fields):
    return {"type": f"{msg['type']}_ok", **fields}


def error(code):
    return {"type": "error", "code": code}


# --- echo and unique-ids ------------------------------------------------------------------------------------


class Echo:
    def on_echo(self, msg, source, ctx):
        ctx.reply(ok(msg, echo=msg["echo"]))


class ShoutingEcho:
    def on_echo(self, msg, source, ctx):
        ctx.reply(ok(msg, echo=msg["echo"].upper()))


class Ids:
    def on_start(self, ctx):
        self.stable = {"count": 0}

    def on_generate(self, msg, source, ctx):
        self.stable["count"] += 1
        ctx.reply(ok(msg, id=[ctx.id, self.stable["count"]]))


class ForgetfulIds:
    count = 0

    def on_generate(self, msg, source, ctx):
        self.count += 1
        ctx.reply(ok(msg, id=[ctx.id, self.count]))


class ClockIds:
    def on_generate(self, msg, source, ctx):
        ctx.reply(ok(msg, id=int(ctx.now * 100)))


# --- broadcast and g-set ------------------------------------------------------------------------------------


class Flood:
    """Forwards each message once to every neighbour but its sender. It is right only without faults."""

    def on_start(self, ctx):
        self.seen = {}

    def on_topology(self, msg, source, ctx):
        self.neighbours = msg["topology"][ctx.id]
        ctx.reply(ok(msg))

    def on_broadcast(self, msg, source, ctx):
        self.on_forward(msg, source, ctx)
        ctx.reply(ok(msg))

    def on_forward(self, msg, source, ctx):
        if msg["message"] not in self.seen:
            self.seen[msg["message"]] = None
            for other in self.neighbours:
                if other != source:
                    ctx.send(other, {"type": "forward", "message": msg["message"]})

    def on_read(self, msg, source, ctx):
        ctx.reply(ok(msg, messages=list(self.seen)))


class Gossip:
    """Sends each neighbour, periodically, the part of its log that the neighbour has not acknowledged."""

    period = 0.2

    def on_start(self, ctx):
        self.stable = {"log": [], "neighbours": []}
        self.acknowledged = {}
        ctx.set_timer("gossip", self.period)

    def on_topology(self, msg, source, ctx):
        self.stable["neighbours"] = msg["topology"][ctx.id]
        ctx.reply(ok(msg))

    def on_broadcast(self, msg, source, ctx):
        self.learn([msg["message"]])
        ctx.reply(ok(msg))

    def on_read(self, msg, source, ctx):
        ctx.reply(ok(msg, messages=self.stable["log"]))

    def learn(self, messages):
        known = set(self.stable["log"])
        self.stable["log"] += [each for each in messages if each not in known]

    def on_timer(self, name, ctx):
        log = self.stable["log"]
        for other in self.stable["neighbours"]:
            if news := log[self.acknowledged.get(other, 0) :]:
                ctx.send(other, {"type": "gossip", "messages": news, "length": len(log)})
        ctx.set_timer("gossip", self.period)

    def on_gossip(self, msg, source, ctx):
        self.learn(msg["messages"])
        ctx.reply(ok(msg, length=msg["length"]))

    def on_gossip_ok(self, msg, source, ctx):
        self.acknowledged[source] = msg["length"]


class Star(Gossip):
    """Gossips through n1, so that every message arrives in two hops."""

    period = 0.15

    def on_topology(self, msg, source, ctx):
        self.stable["neighbours"] = list(ctx.peers) if ctx.id == "n1" else ["n1"]
        ctx.reply(ok(msg))


class InventiveGossip(Gossip):
    def on_read(self, msg, source, ctx):
        ctx.reply(ok(msg, messages=[*self.stable["log"], -1]))


class GSet:
    def on_start(self, ctx):
        self.stable = {"elements": []}
        ctx.set_timer("merge", 1)

    def on_add(self, msg, source, ctx):
        self.stable["elements"].append(msg["element"])
        ctx.reply(ok(msg))

    def on_read(self, msg, source, ctx):
        ctx.reply(ok(msg, value=self.stable["elements"]))

    def on_timer(self, name, ctx):
        ctx.broadcast({"type": "merge", "elements": self.stable["elements"]})
        ctx.set_timer("merge", 1)

    def on_merge(self, msg, source, ctx):
        self.stable["elements"] = sorted({*self.stable["elements"], *msg["elements"]})


class OverwritingSet(GSet):
    def on_merge(self, msg, source, ctx):
        self.stable["elements"] = max(self.stable["elements"], msg["elements"], key=len)


class SetWithOneDeafNode(GSet):
    def on_merge(self, msg, source, ctx):
        if ctx.id != "n1":
            super().on_merge(msg, source, ctx)


# --- counters -----------------------------------------------------------------------------------------------


class Counter:
    """Keeps each server's number of additions and their sum; the higher number is the more recent."""

    def on_start(self, ctx):
        self.stable = {"sums": {}}
        ctx.set_timer("merge", 1)

    def on_add(self, msg, source, ctx):
        count, total = self.stable["sums"].get(ctx.id, (0, 0))
        self.stable["sums"][ctx.id] = (count + 1, total + msg["delta"])
        ctx.reply(ok(msg))

    def on_read(self, msg, source, ctx):
        ctx.reply(ok(msg, value=sum(total for _, total in self.stable["sums"].values())))

    def on_timer(self, name, ctx):
        ctx.broadcast({"type": "merge", "sums": self.stable["sums"]})
        ctx.set_timer("merge", 1)

    def on_merge(self, msg, source, ctx):
        sums = self.stable["sums"]
        for node, theirs in msg["sums"].items():
            sums[node] = self.newer(sums.get(node, theirs), theirs)

    def newer(self, mine, theirs):
        return max(mine, theirs)


class GrowOnlyCounter(Counter):
    def newer(self, mine, theirs):
        return max(mine, theirs, key=lambda each: each[1])


class StoredCounter:
    """A counter in `seq-kv`. A write before each read brings the server up to date."""

    async def on_add(self, msg, source, ctx):
        while True:
            old = await self.fetch(ctx)
            cas = {"type": "cas", "key": "sum", "from": old, "to": old + msg["delta"]}
            if (await ctx.call("seq-kv", {**cas, "create_if_not_exists": True}))["type"] == "cas_ok":
                return ctx.reply(ok(msg))

    async def on_read(self, msg, source, ctx):
        await ctx.call("seq-kv", {"type": "write", "key": ctx.id, "value": ctx.random.random()})
        ctx.reply(ok(msg, value=await self.fetch(ctx)))

    async def fetch(self, ctx):
        return (await ctx.call("seq-kv", {"type": "read", "key": "sum"})).get("value", 0)


class TrustingCounter(StoredCounter):
    async def on_read(self, msg, source, ctx):
        ctx.reply(ok(msg, value=await self.fetch(ctx)))


class RacingCounter(StoredCounter):
    async def on_add(self, msg, source, ctx):
        await ctx.call(
            "seq-kv", {"type": "write", "key": "sum", "value": await self.fetch(ctx) + msg["delta"]}
        )
        ctx.reply(ok(msg))


# --- kafka --------------------------------------------------------------------------------------------------


class Logs:
    """Keeps each log as one value in `lin-kv`."""

    store = "lin-kv"

    async def get(self, key, default, ctx):
        return (await ctx.call(self.store, {"type": "read", "key": key})).get("value", default)

    async def update(self, key, default, change, ctx):
        while True:
            old = await self.get(key, default, ctx)
            cas = {"type": "cas", "key": key, "from": old, "to": change(old), "create_if_not_exists": True}
            if (await ctx.call(self.store, cas))["type"] == "cas_ok":
                return old

    async def on_send(self, msg, source, ctx):
        log = await self.update(["log", msg["key"]], [], lambda log: [*log, msg["msg"]], ctx)
        ctx.reply(ok(msg, offset=len(log)))

    async def on_poll(self, msg, source, ctx):
        found = {}
        for key, offset in msg["offsets"].items():
            found[key] = self.page(list(enumerate(await self.get(["log", key], [], ctx)))[offset:])
        ctx.reply(ok(msg, msgs=found))

    def page(self, entries):
        return entries[:5]

    async def on_commit_offsets(self, msg, source, ctx):
        for key, offset in msg["offsets"].items():
            await self.update(["committed", key], 0, lambda old, offset=offset: max(old, offset), ctx)
        ctx.reply(ok(msg))

    async def on_list_committed_offsets(self, msg, source, ctx):
        found = {key: await self.get(["committed", key], None, ctx) for key in msg["keys"]}
        ctx.reply(ok(msg, offsets={key: offset for key, offset in found.items() if offset is not None}))


class LogsAtOneServer(Logs):
    """Keeps the logs in the memory of n1, to which the others forward their requests."""

    def on_start(self, ctx):
        self.values = {}

    async def get(self, key, default, ctx):
        return self.values.get(tuple(key), default)

    async def update(self, key, default, change, ctx):
        old = self.values.get(tuple(key), default)
        self.values[tuple(key)] = change(old)
        return old

    async def on_message(self, msg, source, ctx):
        if ctx.id == "n1":
            await getattr(Logs, f"on_{msg['type']}")(self, msg, source, ctx)
        else:
            ctx.reply(await ctx.call("n1", msg))

    on_send = on_poll = on_commit_offsets = on_list_committed_offsets = on_message


class LogsInLww(Logs):
    store = "lww-kv"


class LogsOfLatestEntries(Logs):
    def page(self, entries):
        return entries[-2:]


# --- lin-kv -------------------------------------------------------------------------------------------------


class Proxy:
    store = "lin-kv"

    async def on_message(self, msg, source, ctx):
        ctx.reply(await ctx.call(self.store, msg))


class SequentialProxy(Proxy):
    store = "seq-kv"


class LwwProxy(Proxy):
    store = "lww-kv"


class Primary:
    """Forwards every request to n1, which executes each at most once. It serves `lin-kv` and both transactions."""

    timeout_code = 0

    def on_start(self, ctx):
        self.stable = {"values": {}, "latest": {}}

    async def on_message(self, msg, source, ctx):
        try:
            reply = await ctx.call("n1", {"type": "execute", "client": source, "request": msg}, timeout=0.3)
        except TimeoutError:
            reply = error(self.timeout_code)
        ctx.reply(reply)

    def on_execute(self, msg, source, ctx):
        request = msg["request"]
        if request["msg_id"] > self.stable["latest"].get(msg["client"], 0):
            self.stable["latest"][msg["client"]] = request["msg_id"]
            ctx.reply(execute(request, self.stable["values"]))


class OverconfidentPrimary(Primary):
    """Says that a request did not happen when only its reply was lost."""

    timeout_code = 11


class VolatileStore:
    """Right for one server that never crashes."""

    def on_start(self, ctx):
        self.values = {}

    def on_message(self, msg, source, ctx):
        ctx.reply(execute(msg, self.values))


def execute(request, values):
    if request["type"] == "txn":
        return ok(request, txn=[step(*each, values) for each in request["txn"]])
    key = request["key"]
    if request["type"] != "write" and key not in values:
        return error(20)
    if request["type"] == "read":
        return ok(request, value=values[key])
    if request["type"] == "cas" and values[key] != request["from"]:
        return error(22)
    values[key] = request["to" if request["type"] == "cas" else "value"]
    return ok(request)


# --- transactions -------------------------------------------------------------------------------------------


def step(f, key, value, values):
    if f == "r":
        return [f, key, values.get(str(key))]
    values[str(key)] = [*values.get(str(key), []), value] if f == "append" else value
    return [f, key, value]


class OptimisticDatabase:
    """Keeps the whole database as one value in `lin-kv`, and aborts on a conflict."""

    async def on_txn(self, msg, source, ctx):
        old = await self.snapshot(ctx)
        new = dict(old)
        reply = execute(msg, new)
        ctx.reply(reply if await self.commit(old, new, ctx) else error(30))

    async def snapshot(self, ctx):
        return (await ctx.call("lin-kv", {"type": "read", "key": "root"})).get("value", {})

    async def commit(self, old, new, ctx):
        cas = {"type": "cas", "key": "root", "from": old, "to": new, "create_if_not_exists": True}
        return (await ctx.call("lin-kv", cas))["type"] == "cas_ok"


class SnapshotDatabase(OptimisticDatabase):
    """Aborts only if a key that it writes has changed: snapshot isolation, which is not serializable."""

    async def commit(self, old, new, ctx):
        written = {key: value for key, value in new.items() if value != old.get(key)}
        while written:
            current = await self.snapshot(ctx)
            if any(current.get(key) != old.get(key) for key in written):
                return False
            if await super().commit(current, current | written, ctx):
                break
        return True


class BlindDatabase(OptimisticDatabase):
    async def commit(self, old, new, ctx):
        return await ctx.call("lin-kv", {"type": "write", "key": "root", "value": new})


class AvailableRegisters:
    """Executes locally and replicates whole transactions, of which the latest wins: read committed."""

    def on_start(self, ctx):
        self.clock, self.values, self.versions = 0, {}, {}

    def on_txn(self, msg, source, ctx):
        self.clock += 1
        values = dict(self.values)
        ctx.reply(execute(msg, values))
        written = {str(key): values[str(key)] for f, key, _ in msg["txn"] if f == "w"}
        self.publish(written, ctx)

    def publish(self, written, ctx):
        update = {"type": "update", "version": (self.clock, ctx.id), "written": written}
        self.on_update(update, ctx.id, ctx)
        ctx.broadcast(update)

    def on_update(self, msg, source, ctx):
        self.clock = max(self.clock, msg["version"][0])
        for key, value in msg["written"].items():
            if msg["version"] > self.versions.get(key, (0, "")):
                self.versions[key], self.values[key] = msg["version"], value


class DirtyRegisters(AvailableRegisters):
    """Publishes each write before its transaction has ended."""

    async def on_txn(self, msg, source, ctx):
        done = []
        for f, key, value in msg["txn"]:
            done.append(step(f, key, value, self.values))
            if f == "w":
                self.clock += 1
                self.publish({str(key): value}, ctx)
            await ctx.sleep(0.02)
        ctx.reply(ok(msg, txn=done))
