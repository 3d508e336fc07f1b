# %% paxos.simulation
assert {each["value"] for each in sim.frames.messages().query("type == 'ACCEPT'").payload} == {"y"}
assert {algorithms.paxos.simulation(seed).node("b").value for seed in range(10)} == {"x", "y"}

# %% in algorithms.paxos.rules
revealed = {
    rule
    for rule in algorithms.paxos.rules
    if not all(algorithms.paxos.without(rule).simulation(seed).check() for seed in range(10))
}
assert revealed == {"promises bind", "accepted values first", "a majority"}

# %% class FirstWins
assert len(algorithms.raft.rules) == 13
