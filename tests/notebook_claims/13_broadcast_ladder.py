# %% def row
from types import SimpleNamespace

assert algorithms.uniform_broadcast.without("a correct majority").explore().explanation.startswith("validity")


class FifoOnReliable(algorithms.fifo_broadcast.node):
    def __init__(self):
        super().__init__()
        self.below = algorithms.reliable_broadcast.node()


weaker = SimpleNamespace(nodes=dict.fromkeys("abc", FifoOnReliable))
assert verdict(weaker, when_quiet(agreement)) == "proved"
assert verdict(weaker, when_quiet(uniform_agreement)) == "refuted"
