"""A bucket with outages: moto's S3 server, which fails every request while FILE exists.

    python tests/faults/process_bucket.py FILE

It prints its port, and exits when its standard input is closed. It appends a byte to the file for each
failed request.
"""

import logging
import os
import socket
import sys
import threading
from contextlib import suppress

from moto.server import create_backend_app
from werkzeug.serving import make_server

BUCKET = "values"


def main(away):
    s3 = create_backend_app("s3")
    s3.test_client().put(f"/{BUCKET}")

    def application(request, respond):
        try:
            file = os.open(away, os.O_WRONLY | os.O_APPEND)
        except FileNotFoundError:
            return s3(request, respond)
        os.write(file, b".")
        is_cut = os.fstat(file).st_size % 2
        os.close(file)
        if is_cut:
            with suppress(OSError):
                request["werkzeug.socket"].shutdown(socket.SHUT_RDWR)
        respond("503 Service Unavailable", [("Content-Length", "0")])
        return []

    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    server = make_server("127.0.0.1", 0, application, threaded=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    print(server.server_port, flush=True)
    sys.stdin.read()


if __name__ == "__main__":
    main(sys.argv[1])
