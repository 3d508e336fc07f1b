# %% sim.film(
assert not any(node.open for node in sim.state.values())

# %% class Hasty
arrived = found.sim.frames.messages().query("destination == '2'").sort_values("arrived_s", kind="stable")
order = [f"{each.type} from {each.source}" for each in arrived.itertuples()]
assert [each for each in order if "JOIN" in each] == ["JOIN from 1", "JOIN from 0"]
assert order[: order.index("JOIN from 1")].count("FIND from 0") == 3, "the third search came first"


# %% TREE = Exercise
class FirstHeard:
    parent, is_member = None, False

    def on_local(self, msg, ctx):
        self.is_member = True
        ctx.broadcast({"type": "JOIN"})

    def on_JOIN(self, msg, source, ctx):
        if not self.is_member:
            self.parent = source
            self.on_local(msg, ctx)


assert TREE.check(FirstHeard).points.tolist() == [0, 0]
