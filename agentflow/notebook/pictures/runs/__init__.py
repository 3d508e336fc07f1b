"""The picture of a run.

`run` composes it from `progress`, `flow`, `grouping`, `boxes` and `gantt`, whose colours and labels come from `functions`.
"""
