"""The names under which releases 0.5 to 0.9 pickled an `af.File`.

Users pickle a workflow's dict, or a run's table with its arguments. They read it with `pickle` or pandas, so
`stored_names` cannot translate these.
"""

from agentflow.execution.fingerprints.files import File, _Origin, _path_here  # noqa: F401
