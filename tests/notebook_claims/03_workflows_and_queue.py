# %% two = dine(2)
cooked = two.frames.tasks().set_index("task")
assert cooked.worker["sauce"] != cooked.worker["salad"]
assert cooked.started_s[["sauce", "salad"]].max() < cooked.started_s["rise"]
assert round(cooked.started_s["rise"] - cooked.finished_s["dough"]) == 10

# %% dough and rise first
for task in graph.get_critical_path():
    dinner.tasks[task].priority = af.TaskPriority.HIGH
assert round(minutes(dine(2))) == 135, "if everything is urgent, nothing is"

# %% def makespan
assert [puzzle.schedule(workers, policy="submitted")["t9"] for workers in (3, 4)] == [3, 6]

# %% def bake
baking = run.frames.attempts().query("task == 'bake'")
assert (baking.started_s - baking.finished_s.shift()).dropna().round().tolist() == [1, 2, 4]

# %% undisturbed = minutes
attempts = run.frames.attempts()
lost = attempts.query("state == 'LOST'")
assert set(lost.worker) == {"worker-2"}
assert set(attempts.query("task in @lost.task and state == 'COMPLETED'").worker) == {"worker-1"}
assert attempts.query("task == 'background model'").started_s.min() > lost.finished_s.max()
