"""Bugs in batches and in the values that are passed within them."""

from __future__ import annotations

from catalogue import SUBTLE, mutant

FUZZER = ["tests/simulation/test_data_load.py::test_every_run_ends_with_the_values_of_a_plain_loop"]

mutant(
    SUBTLE,
    "a_kept_value_is_not_consumed",
    "lets the last reader consume a value that the user keeps",
    ("agentflow.core.nodes.orders", " and not run.is_kept(each):", ":"),
    killers=["tests/core/control/queue/test_batching.py::test_nobody_may_consume_a_value_that_is_kept"],
)
mutant(
    SUBTLE,
    "a_reader_waits_for_its_input",
    "queues a returned task although its input in the batch has no value yet",
    ("control.task_life", "    if live.batch and any(", "    if False and any("),
    killers=FUZZER,
)
mutant(
    SUBTLE,
    "a_cut_batch_stores_what_it_holds",
    "drops the values that a batch holds when it is cut short",
    (
        "agentflow.execution.worker.batch_run",
        "        self._store_held()\n        if self._is_cancelled:",
        "        if self._is_cancelled:",
    ),
    killers=FUZZER,
)
mutant(
    SUBTLE,
    "readers_run_again_with_their_input",
    "computes a value again and keeps what was derived from the old one",
    ("control.lineage", "            elif _has_used_inputs(run, reader):", "            elif False:"),
    killers=[
        "tests/core/control/test_lineage.py::test_all_values_of_a_run_descend_from_one_execution_of_each_task"
    ],
)
