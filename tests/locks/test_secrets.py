"""No secret of a database's URL is shown, wherever in the URL it is."""

import pickle
import random
import socket
import traceback
from urllib.parse import quote

import pytest

from agentflow.errors import AgentflowError, InvalidConfig
from agentflow.errors.url_secrets import hide_secrets
from agentflow.locks import DistributedLock, LockTable
from agentflow.objects.value_text import value_text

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


@pytest.mark.ci_cases(3)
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


DELIMITERS = (*"@@@//??&&==#:%[] ;+", "%40", "://")
LOGIN_DELIMITERS = (*DELIMITERS, "?user=", "?port=", "?sslmode=", "?read_timeout=", "?password=")
"""Only after `password=` is a known option taken for what it looks like."""


def generated_url(rng, server):
    """Return a URL of the server with a wrong password, every word of which contains `SECRET`."""
    is_option = rng.random() < 0.3
    delimiters = DELIMITERS if is_option else LOGIN_DELIMITERS
    parts = [rng.choice(delimiters) + rng.choice(("", SECRET, SECRET)) for _ in range(rng.randint(1, 5))]
    password = rng.choice(("", SECRET)) + "".join(parts)
    user = rng.choice(("ann", "ann", "ann@corp", "corp/ann"))
    place = rng.choice(("127.0.0.1", f"127.0.0.1:{server.port}")) + rng.choice(("", "/", "/db"))
    options = rng.sample(["connect_timeout=5", "user=ann@corp", "colour=blue"], rng.choice((0, 0, 1, 2)))
    if is_option:
        options.insert(rng.randint(0, len(options)), f"password={password}")
    login = user if is_option else f"{user}:{password}"
    return f"{server.name}://{login}@{place}?{'&'.join(options)}".removesuffix("?")


@pytest.fixture
def no_other_host(server, monkeypatch):
    """Keep a URL that is misread from reaching anything but the test's server."""
    resolve = socket.getaddrinfo

    def only_the_server(host, port, *args, **kwargs):
        if (host, str(port)) != ("127.0.0.1", str(server.port)):
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return resolve(host, port, *args, **kwargs)

    monkeypatch.setattr(socket, "getaddrinfo", only_the_server)
    monkeypatch.setenv("PGHOST", "nowhere.invalid")
    monkeypatch.setenv("PGPORT", str(server.port))  # psycopg does not resolve an IP address


@pytest.mark.slow
@pytest.mark.usefixtures("no_other_host", "hurried")
def test_no_part_of_a_generated_password_is_shown(server, caplog):
    refusals = []
    for seed in range(200):
        url = generated_url(random.Random(seed), server)
        shown = [hide_secrets(url), hide_secrets(f"Settings(locks={url!r})"), value_text(url)]
        try:
            lock = DistributedLock(url, timeout_secs=0.05)
        except InvalidConfig as error:
            shown.append(text_of(error))
            refusals.append(str(error))
        else:
            copy = pickle.loads(pickle.dumps(lock))
            with pytest.raises(AgentflowError) as caught:
                LockTable(copy).list_locks()
            copy.shutdown()
            shown += [lock.url, repr(lock), copy.url, text_of(caught.value)]
        assert SECRET not in f"{shown} {caplog.text}", (seed, url)
    assert 20 < len(refusals) < 150
    assert all("%40" in refusal for refusal in refusals)


def test_a_password_that_is_escaped_as_advised_leaves_the_rest_visible():
    for seed in range(100):
        password = quote("".join(random.Random(seed).choices(DELIMITERS, k=6)), safe="")
        lock = DistributedLock(
            f"postgresql://ann:{password}@127.0.0.1/db?password={password}&sslmode=require"
        )
        assert lock.url == "postgresql+psycopg://ann:***@127.0.0.1/db?password=***&sslmode=require"


def test_a_url_with_an_ambiguous_password_still_logs_in(server):
    option = "application_name" if server.name == "postgresql" else "program_name"
    lock = DistributedLock(f"{server.url}?{option}=ann@corp")
    copy = pickle.loads(pickle.dumps(lock))
    LockTable(copy).init_schema()
    copy.shutdown()
    assert lock.url == copy.url == server.url.partition("correct")[0] + "***"


def test_an_at_sign_that_cannot_be_in_a_password_hides_nothing(tmp_path):
    for url in (f"sqlite+pysqlite:///{tmp_path}/a@b/c:d@e.db", "postgresql://ann@corp@db/a?user=ann@corp"):
        assert hide_secrets(url) == url
        assert "***" not in DistributedLock(url).url
    assert DistributedLock("mysql://ann@corp:a/b@db/sales").url == "mysql+pymysql://ann%40corp:***@db/sales"
