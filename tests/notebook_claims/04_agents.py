# %% async def double
import pytest

assert letters(sim)[["type", "time_s"]].to_numpy().tolist() == [["task_request", 0], ["task_response", 1.009]]

# %% def fresh
# A timeout does not say whether the work was done: it also follows a lost request.
sim, a, done = fresh()
sim.cut("a", "b")
with pytest.raises(af.RequestTimeout):
    a.request("b", "job", timeout_ms=3000).result()
assert not done

# %% dead_letters()
sent = sim.frames.messages().query("source == 'p' and destination == 'q'")
(missing,) = (each for each in sent.itertuples() if each.payload.content == 33)
assert missing.reason == "loss"
assert missing.payload.id not in set(dead.id)
for letter in dead.query("reason == 'stale'").itertuples():
    assert (letter.from_, int(letter.content)) in heard[letter.agent], "every stale message is a duplicate"
