# %% def row
import re

aborted = [int(row(store)["aborted"].rstrip("%")) for store in stores]
assert aborted == sorted(set(aborted)), "each level costs more aborts"

long_fork = committed(
    [["append", "x", 1]],
    [["append", "y", 2]],
    [["r", "x", [1]], ["r", "y", []]],
    [["r", "x", []], ["r", "y", [2]]],
)
cycle = af.check_history(long_fork, "list-append", consistency="snapshot-isolation").explanation
assert cycle.startswith("G-nonadjacent")
assert re.findall(r"\((\w\w)\)", cycle) == ["wr", "rw", "wr", "rw"]


class ValidatesNothing(Snapshot):
    def must_be_unchanged(self, seen, written):
        return []


class ValidatesWriters(Snapshot):
    must_be_unchanged = StaleReads.must_be_unchanged


assert [worst_anomaly(ValidatesNothing, level) for level in LEVELS[:2]] == ["✓", "incompatible-order"]
assert worst_anomaly(ValidatesWriters, "strict-serializable") == "✓"
