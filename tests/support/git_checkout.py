"""A git working copy on disk."""

import os
import subprocess

AS_SOMEBODY = {
    "GIT_AUTHOR_NAME": "Ada",
    "GIT_AUTHOR_EMAIL": "ada@git.lab",
    "GIT_COMMITTER_NAME": "Ada",
    "GIT_COMMITTER_EMAIL": "ada@git.lab",
    "GIT_CONFIG_GLOBAL": os.devnull,
}


class Checkout:
    """A user's working copy of a repository."""

    def __init__(self, folder, object_format="sha1"):
        self.folder = folder
        self.git("init", "-q", "-b", "main", f"--object-format={object_format}", ".")

    def git(self, *words):
        done = subprocess.run(
            ["git", *words],
            cwd=self.folder,
            env={**os.environ, **AS_SOMEBODY},
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def commit(self, files, message="change"):
        """Write files, commit them, and return the commit's hash."""
        for name, text in files.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(text)
        self.git("add", "-A")
        self.git("commit", "-q", "-m", message)
        return self.git("rev-parse", "HEAD")
