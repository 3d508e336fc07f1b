"""Secrets are masked in prose and tracebacks, and nothing else changes."""

import random
import re
import time

import pytest

from agentflow.errors.text_secrets import mask_secrets, mask_urls
from agentflow.errors.url_secrets import hide_secrets, may_have_secrets


@pytest.mark.parametrize(
    "text",
    [
        "404 Client Error: Not Found for url: http://h/a?api_key=@@&days=2",
        "Max retries exceeded with url: /a?key=@@ (Caused by NewConnectionError('refused'))",
        "Client error '404 Not Found' for url 'http://h/a?appid=@@'\nFor more information check: https://h/404",
        "404, message='Not Found', url='http://h/a?q=l'aquila&access_token=@@'",
        'HTTP Request: GET http://h/a?key=@@ "HTTP/1.1 404 Not Found"',
        r"send: b'GET /a?key=@@\r\nHost: h'",
        "cannot reach postgresql://ann:@@@db/sales?sslmode=require, so mail ann@corp.example: soon",
        "(see https://ann:@@@h/a), or <https://h/a?sig=@@>.",
        "http://h/a?sort_key=name&subscription-key=@@",
        "<td>http://h/a?b=1&amp;key=@@</td>",
        "http://proxy/?url=http://h/a?key=@@&wait=1",
        'http://h/a?where={"town": "new york"}&key=@@',
        '    reply = requests.get(f"{URL}/a?town={town}&key=@@", timeout=3)',
        "\x1b[31mHTTPError\x1b[39m: http://h/a?key=@@\x1b[0m",
    ],
)
def test_only_the_secret_in_a_url_is_masked(text):
    with_secret, expected = (text.replace("@@", word) for word in ("ti-ger%2F1", "***"))
    assert mask_urls(with_secret) == mask_secrets(with_secret) == expected


@pytest.mark.parametrize(
    ("text", "secret"),
    [
        ("login failed, password=@@.", "tiger"),
        ("host=db password=@@ port=1", "tiger"),
        ("sent {'X-Api-Key': @@, 'page': 2}", r"'ti \' ger'"),
        ('sent {"token":@@}', '"tiger"'),
        ("Request(auth=@@, page=2)", "('ann', 'tiger')"),
        ("    connect(user=user, password=@@)", "'tiger'"),
        ("    | ValueError: password=@@ is wrong", "tiger"),
    ],
)
def test_a_setting_is_masked_by_its_name_except_in_printed_text(text, secret):
    with_secret = text.replace("@@", secret)
    assert mask_secrets(with_secret) == text.replace("@@", "***")
    assert mask_urls(with_secret) == with_secret


@pytest.mark.parametrize(
    "text",
    [
        '    reply = requests.get(f"{URL}?key={KEY}", auth=auth, params={"api_key": os.environ["KEY"]})',
        '    reply = get(URL + "?api_key=" + key + "&token=%s" % token, "password=" + password + "!")',
        '    engine = create_engine(f"postgresql://{user}:{password}@{host}/sales")',
        "    |     login(token=token)",
        "\x1b[32m----> 3\x1b[39m login(token=token)",
        "why? key=value pairs & token counts, at http://h:80 for ann@corp.example",
        "pass use_auth_token=True, or token=<your token>; max_tokens=4096, token=7",
        "invalid value for 'password': too short",
        "sqlite:///a.db is locked: ask ann@corp.example? or see http://h/a?page=2",
    ],
)
def test_code_and_prose_stay_as_they_are(text):
    assert mask_secrets(text) == text


def random_url(rng):
    def word():
        return "".join(rng.choices("abcXYZ019-_%+/=", k=rng.randint(0, 12))) + "z"

    names = ["page", "q", "key", "api_key", "token", "X-Amz-Signature", "sslmode", "max_tokens"]
    query = "&".join(f"{name}={word()}" for name in rng.choices(names, k=rng.randint(0, 4)))
    login = rng.choice(["", "ann@", f"ann:{word()}@"])
    start = rng.choice(["", f"https://{login}h:80", f"postgresql+psycopg://{login}db"])
    return f"{start}/a" + (query and f"?{query}")


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("seed", range(3))
def test_each_url_in_a_text_is_masked_as_it_is_alone(seed):
    rng = random.Random(seed)
    frames = ["for {} ", "url='{}', ", '"{}"\n', "({}) ", "see {}. Why? ", "<{}> & ann@corp: ", "{}\n"]
    for _ in range(500):
        parts = [(rng.choice(frames), random_url(rng)) for _ in range(rng.randint(1, 4))]
        text = "".join(frame.format(url) for frame, url in parts)
        expected = "".join(frame.format(hide_secrets(url)) for frame, url in parts)
        assert mask_secrets(text) == expected == mask_secrets(expected)


PIECES = [
    *"?&=:/@'\"\\ \n(){}[]<>.,;%|é\x1b\udcff",
    "key",
    "token",
    "pwd",
    "mysql:/",
    "://",
    "x",
    "    ",
    "': ",
    "7",
]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("seed", range(3))
def test_any_text_keeps_its_lines_and_is_only_replaced_by_masks(seed):
    rng = random.Random(seed)
    for _ in range(1500):
        text = "".join(rng.choices(PIECES, k=rng.randint(0, 30)))
        masked = mask_secrets(text)
        assert re.fullmatch(".+".join(map(re.escape, re.split(r"\*+", masked))), text), text


def test_the_quick_test_misses_no_secret():
    rng = random.Random(0)
    for _ in range(5000):
        text = "".join(rng.choices(PIECES, k=rng.randint(0, 20)))
        part = text[rng.randint(0, 5) : rng.randint(5, 60)]
        assert may_have_secrets(text) or hide_secrets(part) == part, text


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(
    "piece",
    [
        "?",
        "&a",
        "?a=",
        "?key=",
        "mysql",
        "mysql:/",
        "mysql://a:",
        "://a:",
        "pwd",
        "a=",
        "token='",
        "token=(",
        "' ",
    ],
)
def test_the_time_is_linear(piece):
    def secs(count):
        text = f"mysql://h?{piece * count} ="
        started = time.thread_time()
        mask_secrets(text)
        return time.thread_time() - started

    # Quadratic time would grow a hundredfold.
    assert secs(20_000) < 40 * secs(2_000) + 0.02
