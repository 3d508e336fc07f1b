"""Self-grading exercises: write a node class, and see which test fails, with which seed and why.

::

    from agentflow.labs import exercises

    exercises.get("paxos")              # the statement and a skeleton class
    exercises.check("paxos", Paxos)     # a DataFrame: test, points, passed, seed, hint

The modules:

- `exercise`, `runner`, `report`: define an exercise, run its tests on a class, and display the results.
- `grader_side`, `connection`, `student_side`, `pickling`: the student's class runs in a separate process that
  receives one event at a time. Its effects come back as plain data and are checked in the grader's process.
- `mirrors`, `class_outline`, `teacher_code`: what a test gets in place of the student's classes, and how its own
  classes reach that process.
- `node_link` and `student_node` are the two ends of a node in a simulation; `remote_search` and `student_search`
  are those of a search.
- `student_limits`, `student_notebook`: the resource limits of that process, and how it loads the class
  from a notebook.
- `submissions`, `student_files`, `grading`: find students' files, copy or unpack them, and grade them.
- `nbgrader`: exports an exercise as an nbgrader assignment, and reports the points of its test cells.
- `course`: the built-in exercises. Their tests control message delivery through `schedules`, and for
  Paxos `ballots`.
- `challenges`: runs a workload as a test, for the exercises after Gossip Glomers.
- `testbed`, `raft_monitor`: the faults, users and checks of the labs that build one system. `reference` has our
  solutions to the labs that later ones build on.
"""

import lazy_loader as _lazy_loader

# Imported on first use: a student's process imports this package too, and must not load the tests.
__getattr__, __dir__, __all__ = _lazy_loader.attach_stub(__name__, __file__)
