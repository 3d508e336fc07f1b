"""Exercises that grade themselves: write a class with callbacks, and see which test fails, under which seed and why.

::

    from agentflow.labs import exercises

    exercises.get("paxos")              # the statement, and a class with gaps
    exercises.check("paxos", Paxos)     # a DataFrame: test, points, passed, seed, hint

The modules:

- `exercise`, `trying`, `report`: what an exercise is, how a class is tried under seeds, and what a person sees of it.
- `grader_side`, `student_side`, `values`: the student's class runs in a process of its own, which learns of one event at a
  time. What it says comes back as data and is judged in the grader's process.
- `student_limits`, `student_notebook`: what that process does not let a class do, and how it finds it.
- `submissions`, `student_files`, `grading`: find students' files, copy or unpack them, and make a row for each student and test.
- `assignment`, `nbgrader_score`: write an exercise as a notebook for nbgrader, and report the points of its test cells.
- `course`: the exercises that come with agentflow.
"""

import lazy_loader as _lazy_loader

# Imported on first use: a student's process imports this package too, and must not load the tests.
__getattr__, __dir__, __all__ = _lazy_loader.attach_stub(__name__, __file__)
