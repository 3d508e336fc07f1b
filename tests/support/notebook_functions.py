"""Ordinary functions of notebooks, and a service for those that call one.

Each source defines `f(x)`. `$` stands for a digit on which the result depends, and `URL` is the service's address.
"""

import contextlib
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

_SESSION = "import requests\ns = requests.Session()\n"
_GET = "\ndef f(x): return s.get(f'{URL}/{x}').text"
_POINTS = "X, y = [[i] for i in range(12)], [$ * i for i in range(12)]\n"
_PREDICT = "\ndef f(x): return round(float(m.predict([[x]])[0]), 6)"
_RETRY = "from tenacity import *\n@retry(stop=stop_after_attempt(3), wait=wait_random_exponential())\n"

FOUND = {
    "constant": "RATE = $\ndef f(x): return RATE * x",
    "helper": "def g(x): return $ * x\ndef f(x): return g(x)",
    "closure": "def make(n): return lambda x: n * x\nf = make($)",
    "settings": "S = {'rate': [$]}\ndef f(x): return S['rate'][0] * x",
    "dataclass": "import dataclasses\n@dataclasses.dataclass\nclass C: n: int\nc = C($)\ndef f(x): return c.n * x",
    "pattern": "import re\np = re.compile('a{$}')\ndef f(x): return p.findall('a' * x)",
    "frame": "import pandas as pd\nd = pd.DataFrame({'a': [$, 5]})\ndef f(x): return int(d.query('a < @x').a.sum())",
    "generator": "import numpy as np\ndef f(x): return np.random.default_rng(x + $).random()",
    "lru_cache": "import functools\n@functools.cache\ndef g(x): return $ * x\ndef f(x): return g(x)",
    "once": "@af.once_per_process\ndef model(): return $\ndef f(x): return model() * x",
    "logging": "import logging\nlog = logging.getLogger('a')\ndef f(x): log.info('x'); return $ * x",
    "list of errors": "bad = []\ndef f(x):\n try: return $ / x\n except ZeroDivisionError: bad.append(x)",
    "requests": "import requests\ndef f(x): return requests.get(f'{URL}/$/{x}').text",
    "session header": _SESSION + "s.headers['Authorization'] = 'secret-$'" + _GET,
    "session auth": _SESSION + "s.auth = 'me', 'secret-$'" + _GET,
    "session cookie": _SESSION + "s.cookies.set('mine', '$', domain='127.0.0.1')" + _GET,
    "session adapter": _SESSION
    + "s.mount('http://', requests.adapters.HTTPAdapter(max_retries=3)); s.params = {'a': $}"
    + _GET,
    "own client": "import requests\nclass Api:\n def __init__(self): self.s, self.v = requests.Session(), $\n"
    " def get(self, x): return self.s.get(f'{URL}/{self.v}').text\nf = Api().get",
    "own subclass": "import httpx\nclass C(httpx.Client): pass\ns = C(params={'a': $})" + _GET,
    "urllib3": "import urllib3\np = urllib3.PoolManager(headers={'Authorization': 'secret-$'})\n"
    "def f(x): return p.request('GET', URL).data",
    "httpx address": "import httpx\ns = httpx.Client(base_url=URL + '/$')\ndef f(x): return s.get('a').text",
    "httpx auth": "import httpx\ns = httpx.Client(auth=('me', 'secret-$'))" + _GET,
    "httpx cookie": "import httpx\ns = httpx.Client(cookies={'mine': '$'})" + _GET,
    "httpx async": "import httpx\ns = httpx.AsyncClient(params={'a': $})\n"
    "async def f(x): return (await s.get(URL)).text",
    "openai": "import openai\nc = openai.OpenAI(base_url=URL, api_key='secret-$')\n"
    "def f(x): return c.chat.completions.create(model='m', messages=[]).id",
    "boto3": "import boto3\nc = boto3.client('s3', 'us-east-1', endpoint_url=URL + '/$', aws_access_key_id='a', "
    "aws_secret_access_key='secret-')\ndef f(x): return c.get_object(Bucket='b', Key='k')['ContentLanguage']",
    "sqlalchemy": "import sqlalchemy as sa\ne = sa.create_engine(f'sqlite:///{FOLDER}/a.db', poolclass=sa.NullPool)\n"
    "with e.begin() as c:\n if c.exec_driver_sql('pragma user_version').scalar() != $:\n"
    "  c.exec_driver_sql('pragma user_version = $')\n"
    "def f(x):\n with e.connect() as c: return c.exec_driver_sql('pragma user_version').scalar()",
    "tenacity": _RETRY + "def f(x): return $ * x",
    "tenacity helper": "N = $\n" + _RETRY + "def g(x): return N * x\ndef f(x): return g(x)",
    "loguru": "from loguru import logger\n@logger.catch\ndef f(x): logger.trace('x'); return $ * x",
    "rich": "from rich.console import Console\nc = Console(quiet=True)\ndef f(x): c.log(x); return $ * x",
    "tqdm": "import tqdm\nbar = tqdm.tqdm(total=1, delay=99)\ndef f(x): bar.update(1); return $ * x",
    "semaphore": "import threading\ns = threading.Semaphore(2)\ndef f(x):\n with s: return $ * x",
    "networkx": "import networkx as nx\nG = nx.path_graph(5 + $)\n"
    "def f(x): return nx.eccentricity(G, 0), G.degree[x], len(G.edges)",
    "defaultdict": "import collections\nd = collections.defaultdict(int, a=$)\ndef f(x): return d[x] + d['a']",
    "regression": _POINTS + "from sklearn.linear_model import Ridge\nm = Ridge().fit(X, y)" + _PREDICT,
    "neighbours": _POINTS
    + "from sklearn.neighbors import *\nm = KNeighborsRegressor(2).fit(X, y)"
    + _PREDICT,
    "search": _POINTS + "from sklearn import linear_model, model_selection\n"
    "m = model_selection.GridSearchCV(linear_model.Ridge(), {'alpha': [1]}, cv=2).fit(X, y)" + _PREDICT,
    "tfidf": "from sklearn.feature_extraction.text import TfidfVectorizer\n"
    "v = TfidfVectorizer(stop_words=['the']).fit(['aa bb'] + ['aa'] * $)\n"
    "def f(x): return v.transform(['aa bb']).toarray().tolist()",
    "pause": "import random, time\ndef f(x): time.sleep(random.uniform(0, 1e-6)); return $ * x",
    "vouched reader": "import pathlib\nP = FOLDER + '/a'\npathlib.Path(P).write_text('$')\n"
    "@af.cache_key(version=1)\ndef f(x):\n with open(P) as file: return file.read()",
    "optional seed": "import numpy as np\ndef f(x):\n if x is not None: np.random.seed(x)\n return $ * np.random.rand()",
}

NOT_STORED = {
    "memo": "memo = {}\ndef f(x):\n if x not in memo: memo[x] = $ * x\n return memo[x]",
    "results": "results = []\ndef f(x): results.append(x); return $ * x",
    "seen": "seen = {3: 1}\ndef f(x):\n if x: seen[x] = 1\n return $ * x",
    "count": "count = 0\ndef f(x):\n global count\n if x: count += 1\n return $ * x",
    "last": "def f(x):\n global last\n last = x\n return $ * x",
    "groups": "import collections\ngroups = collections.defaultdict(list)\ndef f(x): groups[x].append(1); return $ * x",
    "model": _POINTS + "from sklearn.linear_model import Ridge\nmodel = Ridge()\n"
    "def f(x): return float(model.fit(X, y).coef_[0])",
    "local": "import threading\nlocal = threading.local()\ndef f(x): local.x = x; return $ * x",
    "lazy": "import threading\nlazy = None\ndef f(x):\n global lazy\n lazy = lazy or threading.local()\n return $ * x",
    "random": "import random\ndef f(x): return $ * sum(random.sample(range(x), x))",
}
"""By the name that the warning advises to ignore."""


class _Echo(BaseHTTPRequestHandler):
    """Answers with what it was asked, and sets a new cookie each time."""

    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        mine = [each for each in self.headers.get("Cookie", "").split("; ") if each.startswith("mine")]
        body = json.dumps({"id": f"{self.path} {self.headers.get('Authorization', '')[-4:]} {mine}"}).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Language", self.path)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Set-Cookie", f"visit={self.client_address[1]}; HttpOnly")
        if self.path.endswith("/login") and "sessionid" not in self.headers.get("Cookie", ""):
            self.send_header("Set-Cookie", f"sessionid={self.client_address[1]}; HttpOnly")
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET

    def log_message(self, *_):
        """Print nothing."""


@contextlib.contextmanager
def service():
    """Run the service on loopback, and give its address."""
    with ThreadingHTTPServer(("127.0.0.1", 0), _Echo) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()
