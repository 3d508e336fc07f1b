"""One file per algorithm.

Read the node class first; the code below it checks the algorithm and defines its lessons.
"""
