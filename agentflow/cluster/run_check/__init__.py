"""`Run.check`, which repeats some calls of a run in the caller's thread and compares the results.

Invariant: a check passes only if it has compared a result of each function from each source, and has understood every
value that it has not named as skipped. It reports a violation only if the function agrees with itself in that place, and its
code and variables are as they were.

1. `survey` lists the run's calls by function and by the source of their results.
2. `sampling` chooses among them. It is pure. For `batch_size=`, `batches` chooses the lists in which they are repeated.
3. `changes` finds what a call would see today that it did not see in the run.
4. `outcomes` reads what a call gave in the run, and makes the call again, with the `shared_arguments` of a loop.
5. `comparison` finds where two values differ, and `closeness` whether two numbers differ only by rounding. They are pure.
   `variation` finds where a function disagrees with itself, and compares the rest.
6. `checker` drives these steps and judges each call. `progress` shows how far it is.
7. `findings` words what was found, and `verdict` sums it up.
"""
