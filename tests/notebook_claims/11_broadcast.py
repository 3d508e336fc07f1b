# %% broken = af.workload
lost = broken.verdict.anomalies.query("anomaly == 'lost'").explanation
assert "process 4 used n5" in broken.explanation
assert lost.str.contains("by process 4 completed").any(), "the others miss numbers of n5 too"

# %% final = measure
star, batched = (
    af.workload("broadcast", node, nodes=25, rate=10, latency=100, seconds=2, recovery=5).summary().iloc[0]
    for node in (Star, Broadcast)
)
assert 1 < batched.messages_per_op / star.messages_per_op < 1.3

centre_cut_off = [af.Fault("partition", at=2, seconds=2, nodes=("n1",))]
delayed = af.workload("broadcast", Broadcast, faults=centre_cut_off, **SMALL).summary().iloc[0]
assert delayed.valid
assert delayed.stable_ms_max > 2000

assert "no attribute 'neighbours'" in af.workload("broadcast", Broadcast, faults="kill", **SMALL).explanation
