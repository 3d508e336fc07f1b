"""A real JupyterLab and a real browser, to be driven by tests and benchmarks."""

import contextlib
import json
import os
import shutil
import socket
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

import nbformat
from playwright.sync_api import Error, expect, sync_playwright

SOON_MS = 90_000
"""The timeout for any action on a page. It is long because the machine may be busy."""
expect.set_options(timeout=SOON_MS)

CELLS_MS = 500_000
"""The timeout for anything that may run cells."""

START_SECS = 180
FLAGS = [
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]
EXTENSION = Path(__file__).resolve().parents[2] / "agentflow" / "notebook" / "labextension"
SETTINGS = {
    "apputils-extension/notification": {"fetchNews": "false", "checkForUpdates": False},
    # Two concurrent saves would open a dialog that asks whether to overwrite.
    "docmanager-extension/plugin": {"autosave": False},
}

# JupyterLab does two things only once, and either can fail on a busy machine, so they are retried here:
# focusing the notebook, which makes it the current one, and requesting the kernel's status.
IS_READY = """name => {
    const shell = window.jupyterapp?.shell;
    const open = [...(shell?.widgets('main') || [])].find(each => each.context?.path === name);
    if (!open) return false;
    const kernel = () => open.sessionContext?.session?.kernel;
    const isReady = () => shell.currentWidget === open && kernel()?.status === 'idle';
    open.again ||= setInterval(() => {
        if (open.isDisposed || isReady()) {
            clearInterval(open.again);
            return;
        }
        shell.activateById(open.id);
        kernel()?.requestKernelInfo().catch(() => {});
    }, 2000);
    return isReady();
}"""
CLOSE = """async () => {
    const shown = window.jupyterapp.shell.currentWidget;
    await shown.sessionContext.shutdown();
    shown.dispose();
}"""
STATE = """() => {
    const shown = window.jupyterapp?.shell?.currentWidget;
    const kernel = shown?.sessionContext?.session?.kernel;
    const dialog = document.querySelector('.jp-Dialog')?.innerText;
    const focus = document.activeElement?.className;
    return { path: shown?.context?.path, status: kernel?.status, connection: kernel?.connectionStatus, dialog, focus };
}"""


def chromium():
    """Return the path of Chromium. Its headless shell is preferred, because it uses less CPU time."""
    path = os.pathsep.join([os.environ.get("PATH", ""), "/usr/bin"])
    found = shutil.which("chromium-headless-shell", path=path) or shutil.which("chromium", path=path)
    if found is None:
        raise FileNotFoundError("chromium is not installed; apt-get install chromium")
    return found


def free_port():
    """Return a local port that is free at the moment."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def write_notebook(path, cells):
    """Write a notebook with these code cells."""
    notebook = nbformat.v4.new_notebook(
        cells=[nbformat.v4.new_code_cell(each) for each in cells],
        metadata={"kernelspec": {"name": "python3", "display_name": "Python 3", "language": "python"}},
    )
    nbformat.write(notebook, path)


class Lab:
    """A JupyterLab server in a separate folder. Its kernels use the same Python as the server."""

    def __init__(self, folder, python=sys.executable, server_options=None):
        self.folder = Path(folder)
        self.root = self.folder / "notebooks"
        self.root.mkdir(parents=True)
        settings = self.folder / "settings"
        for name, chosen in SETTINGS.items():
            place = settings / "@jupyterlab" / f"{name}.jupyterlab-settings"
            place.parent.mkdir(parents=True)
            place.write_text(json.dumps(chosen))
        self.themes = settings / "@jupyterlab/apputils-extension/themes.jupyterlab-settings"
        self.disable(())
        own = {
            f"JUPYTER{name}_DIR": str(self.folder / name.strip("_").lower())
            for name in ("_CONFIG", "_DATA", "_RUNTIME", "LAB_WORKSPACES")
        }
        if python == sys.executable:
            # An editable install copies the extension only once; the tests must use the checkout's version.
            shutil.copytree(EXTENSION, self.folder / "first" / "labextensions" / "agentflow-cluster")
            own["JUPYTER_PATH"] = str(self.folder / "first")
        options = {
            "ServerApp.ip": "127.0.0.1",
            "ServerApp.port": free_port(),
            "IdentityProvider.token": "",
            "ServerApp.password": "",
            "ServerApp.disable_check_xsrf": True,
            "ServerApp.root_dir": self.root,
            "LabApp.expose_app_in_browser": True,
            "LabApp.extension_manager": "readonly",
            "LanguageServerManager.autodetect": False,
            # Give kernels enough time to shut down cleanly.
            "KernelManager.shutdown_wait_time": 60,
            **(server_options or {}),
        }
        said = [f"--{name}={value}" for name, value in options.items()]
        self.log = (self.folder / "server.log").open("wb")
        self.process = subprocess.Popen(
            [python, "-m", "jupyterlab", "--no-browser", "--allow-root", *said],
            stdout=self.log,
            stderr=subprocess.STDOUT,
            env={
                **os.environ,
                **own,
                "JUPYTERLAB_SETTINGS_DIR": str(settings),
                "IPYTHONDIR": str(self.folder / "ipython"),
                "PYTHONWARNINGS": "ignore",
            },
        )
        self.url = self._served()

    def _served(self):
        """Wait until the server is up, and return the URL that it reports: the chosen port may have been taken."""
        limit = time.monotonic() + START_SECS
        while True:
            for told in (self.folder / "runtime").glob("jpserver-*.json"):
                with contextlib.suppress(OSError, ValueError):
                    url = f"http://127.0.0.1:{json.loads(told.read_text())['port']}"
                    urllib.request.urlopen(f"{url}/api/status", timeout=10).close()
                    return url
            if self.process.poll() is not None or time.monotonic() > limit:
                self.close()
                raise TimeoutError(f"JupyterLab does not serve; {self.log.name} says why")
            time.sleep(0.1)

    def theme(self, dark, page=None):
        """Set the theme for new pages, and for `page` if it is already open."""
        name = "JupyterLab Dark" if dark else "JupyterLab Light"
        self.themes.write_text(json.dumps({"theme": name}))
        if page and page.url.startswith(self.url):
            page.evaluate(
                "theme => window.jupyterapp.commands.execute('apputils:change-theme', {theme}).then(() => true)",
                name,
            )

    def disable(self, extensions):
        """Serve new pages without these extensions, as a server would that does not have them."""
        config = self.folder / "config" / "labconfig" / "page_config.json"
        config.parent.mkdir(parents=True, exist_ok=True)
        # The build check would start Node.js and Yarn for every page that loads.
        config.write_text(
            json.dumps({"disabledExtensions": dict.fromkeys(extensions, True), "buildCheck": False})
        )

    def close(self):
        """Stop the server and its kernels."""
        self.process.terminate()
        try:
            self.process.wait(60)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
        self.log.close()


class Sheet:
    """A notebook that is open in a browser page, which may be reused.

    It is created from `cells` if they are given.
    """

    def __init__(self, lab, page, cells, name):
        self.lab, self.page, self.name = lab, page, name
        self.path = lab.root / name
        self.problems, self.strangers = [], []
        # A test adds no listener to the page, where it would stay for the tests that follow.
        self.listeners = {
            "console": self._console,
            "dialog": self._dialog,
            "pageerror": self._error,
            "request": self._request,
        }
        for event, listener in self.listeners.items():
            page.on(event, listener)
        if cells is not None:
            write_notebook(self.path, cells)
        # A dialog from an earlier test, such as the one about a dead kernel, would keep the focus from the notebook.
        if page.url.startswith(lab.url) and not page.locator(".jp-Dialog").count():
            assert self.command("docmanager:open", {"path": name}, SOON_MS)
            self._ready()
        else:
            self.open()

    def _error(self, error):
        self.problems.append(f"page error: {error}")

    def _dialog(self, dialog):
        """Answer a dialog of the browser. While there is a listener, Playwright does not, and the page is blocked."""
        if dialog.type == "beforeunload":  # a view's last picture may arrive after the notebook was saved
            dialog.accept()
        else:
            self.problems.append(f"a dialog: {dialog.message}")
            dialog.dismiss()

    def _console(self, message):
        # JupyterLab's own debugger logs errors when a kernel shuts down.
        if message.type == "error" and not any(word in message.text for word in ("favicon", "debugger")):
            self.problems.append(f"{message.text} {message.location.get('url', '')}")

    def _request(self, request):
        if not request.url.startswith((self.lab.url, "data:", "blob:", self.lab.url.replace("http", "ws"))):
            self.strangers.append(request.url)

    def open(self):
        """Load the notebook's URL and wait for its kernel."""
        self.page.set_default_timeout(SOON_MS)
        self.page.goto(f"{self.lab.url}/doc/tree/{self.name}?reset")
        self._ready()

    def _ready(self):
        """Wait until the notebook is shown and its kernel idle."""
        try:
            # By default Playwright polls at every frame, and so makes the browser produce 60 a second.
            self.page.wait_for_function(IS_READY, arg=self.name, polling=100)
        except Error as error:
            raise TimeoutError(f"{self.name} is not ready: {self.evaluate(STATE)}") from error

    def evaluate(self, function, arg=None, timeout_ms=SOON_MS):
        """Like `Page.evaluate`, which has no timeout: a dialog or a stalled navigation would block it for ever."""
        boxed = f"arg => Promise.resolve(arg).then({function}).then(value => [value])"
        return self.page.wait_for_function(boxed, arg=arg, timeout=timeout_ms).json_value()[0]

    def command(self, name, args=None, timeout_ms=CELLS_MS):
        """Run a command of JupyterLab and wait for it."""
        return self.evaluate(
            "([name, args]) => window.jupyterapp.commands.execute(name, args || {}).then(() => true, () => false)",
            [name, args],
            timeout_ms,
        )

    def run(self):
        """Run all cells and wait until they are done."""
        return self.command("notebook:run-all-cells")

    def begin(self):
        """Run all cells and do not wait."""
        self.page.evaluate("() => { window.jupyterapp.commands.execute('notebook:run-all-cells'); }")

    def save(self):
        """Save the notebook, and return the saved contents."""
        assert self.command("docmanager:save", timeout_ms=SOON_MS)
        return nbformat.read(self.path, as_version=4)

    def at(self, testid):
        """Return the first element with this test id."""
        return self.page.locator(f"[data-testid='{testid}']").first

    def execute(self, code):
        """Run code directly in the kernel, while no cell is running, and return its output.

        The kernel aborts a request that arrives while a cell is failing, so such a request is retried.
        """
        return self.evaluate(
            """async (code) => {
                const kernel = window.jupyterapp.shell.currentWidget.sessionContext.session.kernel;
                for (;;) {
                    const future = kernel.requestExecute({code, store_history: false, silent: false});
                    let said = '';
                    future.onIOPub = (m) => {
                        if (m.header.msg_type === 'stream') said += m.content.text;
                        if (m.header.msg_type === 'error') said += m.content.ename + ': ' + m.content.evalue;
                    };
                    const reply = await future.done;
                    if (reply.content.status !== 'aborted') return said;
                }
            }""",
            code,
            CELLS_MS,
        )

    def close(self):
        """Shut down the kernel and close the notebook. The page stays open."""
        for event, listener in self.listeners.items():
            self.page.remove_listener(event, listener)
        try:
            self.evaluate(CLOSE)
        except Error:
            self.page.goto("about:blank")  # so that the next test loads JupyterLab again
            raise


@contextlib.contextmanager
def browser():
    """Debian's Chromium, headless."""
    with sync_playwright() as playwright:
        found = playwright.chromium.launch(executable_path=chromium(), args=FLAGS, headless=True)
        try:
            yield found
        finally:
            found.close()
