# %% def hours_lost
# The exact distribution of the sum of 20 delays, by convolution, is the reference for the simulation.
for hour, stated in ((6, 7), (19, 18)):
    minutes = hours.get_group(hour).arr_delay.clip(0, 240).astype(int)
    one_trip = np.bincount(minutes) / len(minutes)
    all_trips = np.ones(1)
    for _ in range(20):
        all_trips = np.convolve(all_trips, one_trip)
    exact_hours = np.searchsorted(all_trips.cumsum(), 0.9) / 60
    assert abs(exact_hours - stated) < 1, (hour, exact_hours)

# %% automatic =
assert not automatic.frames.tasks().cached.any()
assert automatic.result() == on_processes.result(), "it does not matter where the function runs"
