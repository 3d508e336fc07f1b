"""No secret of a database's URL is shown, wherever in the URL it is."""

import pickle
import traceback

import pytest

from agentflow.errors import AgentflowError, InvalidConfig
from agentflow.locks import DistributedLock, LockTable
from agentflow.observe.status.arguments import value_text

SECRET = "sesame"
OPTIONS = (
    "password",
    "passwd",
    "PWD",
    "sslpassword",
    "ssl_key_password",
    "oauth_client_secret",
    "pass%77ord",
)


def text_of(error):
    """All that an exception and its chain can show."""
    if error is None:
        return ""
    return f"{error!r} {traceback.format_exception(error)} {text_of(error.__cause__ or error.__context__)}"


@pytest.mark.parametrize(
    "form",
    [
        *(f"ann@HOST/db?{name}=SECRET" for name in (*OPTIONS, "scram_client_key")),
        "ann@HOST/db?conninfo=user%3Dann+password%3DSECRET",
        "ann@HOST/db?password=SECRET&password=SECRET",
        "ann@HOST/db?password=SECRET&SECRET",
        "ann:SECRET@HOST/db?password=SECRET@SECRET",
        "ann@corp:SECRET/SECRET ?a=SECRET@HOST/db",
        "ann:SECRET€@HOST/db",
    ],
)
def test_a_failed_login_shows_no_secret(server, form, caplog):
    rest = form.replace("HOST", f"127.0.0.1:{server.port}").replace("SECRET", SECRET)
    url = f"{server.name}://{rest}"

    def log_in():
        lock = DistributedLock(url)
        try:
            assert SECRET not in f"{lock!r} {lock.url} {lock._repr_mimebundle_()}"
            LockTable(lock).init_schema()
        finally:
            lock.shutdown()

    with pytest.raises(AgentflowError) as caught:
        log_in()
    assert SECRET not in text_of(caught.value) + caplog.text + value_text(url)


@pytest.mark.parametrize(
    "form",
    [
        "postgresql://ann:a@SECRET@host/db",
        "postgresql://ann:a@SECRET/SECRET@host/db",
        "postgresql://ann:a@b:SECRET@host/db",
        "postgresql://ann:a@SECRET?b@host/db",
        "postgresql://ann:SECRET/db",
        "postgresql:/ann:SECRET@host/db",
        "postgresql://ann@host:5432/db?password=a@SECRET",
        "postgresql://host?password=SECRET@SECRET",
        "postgresql://ann@host/db&password=SECRET",
        "postgresql://ann@host/db?sslmode=require?password=SECRET",
        "mysql://host;pwd=SECRET",
        "host=db password=SECRET",
        "sqlite:///locks.db?key=SECRET&fast",
    ],
)
def test_a_malformed_url_is_refused_without_its_secret(form):
    with pytest.raises(InvalidConfig) as caught:
        DistributedLock(form.replace("SECRET", SECRET))
    assert SECRET not in text_of(caught.value)


def test_harmless_options_stay_visible():
    url = "postgresql+psycopg://ann@/db?host=a%3A5432&options=-csearch_path%3Dops&sslmode=require"
    assert DistributedLock(url).url == url


def test_a_copy_logs_in_with_a_hidden_option(server):
    url = server.url.replace(":correct%20horse", "") + "?password=correct%20horse"
    copy = pickle.loads(pickle.dumps(DistributedLock(url)))
    LockTable(copy).init_schema()
    copy.shutdown()
    assert copy.url.endswith("?password=***")
