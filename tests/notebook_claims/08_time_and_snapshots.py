# %% causal_broadcast.simulation
assert arrivals.payload.iloc[0]["read"]["a"] == 1, "b had read the question"
other = algorithms.causal_broadcast.simulation(seed=3)
assert [other.node(name).posts[0][1] for name in "ab"] == ["Pizza?", "Pasta?"]

# %% without("fifo channels")
assert "31 coins of 30" in algorithms.chandy_lamport.without("send markers first").explore().explanation
assert algorithms.chandy_lamport.explore(do=[("a", "snapshot"), ("b", "snapshot"), ("c", "a")])
