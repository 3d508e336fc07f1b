"""Runs a real Gitea as a child process, on a free loopback port and in a temporary folder."""

import base64
import json
import os
import pwd
import shutil
import socket
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from pathlib import Path

PATIENCE = 60.0
"""The timeout for starting, in seconds."""

USER, PASSWORD = "ada", "enchantress-1"

BY_PASSWORD = f"Basic {base64.b64encode(f'{USER}:{PASSWORD}'.encode()).decode()}"

SETTINGS = """
APP_NAME = tests
RUN_MODE = prod
RUN_USER = {user}
WORK_PATH = {folder}

[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {port}
ROOT_URL = http://127.0.0.1:{port}/
DISABLE_SSH = true
OFFLINE_MODE = true

[database]
DB_TYPE = sqlite3
PATH = {folder}/gitea.db
SQLITE_JOURNAL_MODE = MEMORY

[security]
INSTALL_LOCK = true
PASSWORD_HASH_ALGO = pbkdf2_v1

[webhook]
ALLOWED_HOST_LIST = loopback

[log]
LEVEL = Warn

[oauth2]
ENABLED = false

[actions]
ENABLED = false

[packages]
ENABLED = false

[cron]
ENABLED = false

[cron.update_checker]
ENABLED = false

[session]
PROVIDER = memory
"""


class GiteaServer:
    """A Gitea server with one user, which runs for the duration of a `with` block.

    Parameters
    ----------
    program : str
        Its path.
    """

    def __init__(self, program):
        self.program = program

    def __enter__(self):
        folder = self._folder = Path(tempfile.mkdtemp(prefix="agentflow-gitea-"))
        # Gitea does not run as root.
        self._user = pwd.getpwnam("nobody") if os.geteuid() == 0 else pwd.getpwuid(os.geteuid())
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        self.url = f"http://127.0.0.1:{port}"
        settings = folder / "app.ini"
        settings.write_text(SETTINGS.format(folder=folder, port=port, user=self._user.pw_name))
        for path in (folder, settings):
            os.chown(path, self._user.pw_uid, self._user.pw_gid)
        with (folder / "log").open("wb") as log:
            self._process = subprocess.Popen(self._words("web"), stdout=log, stderr=log, **self._as_user())
        limit = time.monotonic() + PATIENCE
        while not self._answers():
            if self._process.poll() is not None or time.monotonic() > limit:
                self.__exit__()
                raise RuntimeError(f"{self.program} did not start: {(folder / 'log').read_text()[-2000:]}")
            time.sleep(0.02)
        made = subprocess.run(
            self._words(
                *(
                    "admin",
                    "user",
                    "create",
                    "--username",
                    USER,
                    "--password",
                    PASSWORD,
                    "--email",
                    "ada@git.lab",
                ),
                *("--admin", "--must-change-password=false"),
                *("--access-token", "--access-token-name", "tests", "--access-token-scopes", "all"),
            ),
            capture_output=True,
            text=True,
            check=True,
            **self._as_user(),
        )
        self.token = made.stdout.split()[-1]
        return self

    def __exit__(self, *error):
        self._process.terminate()
        self._process.wait()
        shutil.rmtree(self._folder, ignore_errors=True)

    def ask(self, method, path, login=None, **body):
        """Send a request to the REST API, which is documented at /api/swagger."""
        request = urllib.request.Request(
            f"{self.url}/api/v1{path}",
            method=method,
            data=json.dumps(body).encode() if body else None,
            headers={"Authorization": login or f"token {self.token}", "Content-Type": "application/json"},
        )
        with urllib.request.urlopen(request) as answer:
            return json.loads(answer.read() or b"null")

    def token_for(self, *scopes):
        """Create an access token with only the given scopes."""
        name = f"{' '.join(scopes)} {time.monotonic_ns()}"
        made = self.ask("POST", f"/users/{USER}/tokens", login=BY_PASSWORD, name=name, scopes=scopes)
        return made["sha1"]

    def _answers(self):
        try:
            with urllib.request.urlopen(f"{self.url}/api/v1/version"):
                return True
        except (urllib.error.URLError, ConnectionError):
            return False

    def _words(self, *words):
        return [self.program, "--config", str(self._folder / "app.ini"), *words]

    def _as_user(self):
        own = str(Path(self.program).resolve().parent)
        path = os.pathsep.join([own, "/usr/local/bin", "/usr/bin", "/bin"])
        env = {"PATH": path, "HOME": str(self._folder), "USER": self._user.pw_name}
        if os.geteuid() != 0:
            return {"env": env, "cwd": self._folder}
        return {
            "env": env,
            "cwd": self._folder,
            "user": self._user.pw_uid,
            "group": self._user.pw_gid,
            "extra_groups": [],
        }
