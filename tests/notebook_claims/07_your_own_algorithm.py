# %% def test_the_copies_agree
import textwrap

durable_class, liveness_property, timer_method = CODE_IN_TEXT


def explore_two(node, wanted, **options):
    return af.explore({"a": node, "b": node}, do=wishes, properties=[wanted], **options)


class Repeating(Register):
    def on_start(self, ctx):
        super().on_start(ctx)
        ctx.set_timer("again", 1)

    exec(textwrap.dedent(timer_method))


# A lost message.
exec(liveness_property)
assert not explore_two(Register, copies_agree_some_day, lose=1)
sampled = explore_two(Repeating, copies_agree_some_day, lose=1, seconds=1)
assert not sampled.is_complete
assert "no violation" in str(sampled), sampled

# A crash.
assert not explore_two(Register, copies_agree, crash=1)
exec(durable_class)
Register.value = property(lambda node: node.stable["value"])
proof = explore_two(Register, copies_agree, crash=2)
assert "holds in all" in str(proof), proof
del Register.on_recover
assert "crashes before sending" in str(explore_two(Register, copies_agree, crash=1))
