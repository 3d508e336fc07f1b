"""Workflows from git: loading a file at a commit, and a service that runs workflows when commits are pushed.

`Workflow.from_git` takes these steps:

1. `addresses` validates the URL, the ref and the path, and rejects anything that git could take for an option.
2. `commits` runs git with limits on time and size, fetches one commit into a temporary folder, and reads
   its files.
3. `source_tree` makes those files importable as a package, which is included in pickles of its functions
   and classes.
4. `workflows` imports the file and returns its workflow, with an `Origin` that the masters store.

`agentflow git serve` reads its configuration with `settings`, and handles a push like this:

1. `forge` verifies the webhook's signature and parses its payload.
2. The `Ledger` creates the resulting jobs, and `journal` stores them before the reply is sent.
3. `GitService` performs the effects that `Ledger.due` returns. `submitting` submits each workflow from a
   subprocess.
4. When the run ends, `write_status` sets the commit's status on the forge. Failed effects are retried
   with backoff.
"""
