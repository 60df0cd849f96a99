"""`web` queues an order and waits for its result. A `worker` takes a second for each order."""

import http.server
import signal
import socket
import sys
import threading
import time
import uuid


def redis(command):
    """The last value of the reply, or None if a blocking command timed out."""
    with socket.create_connection(("redis", 6379)) as connection:
        connection.sendall(f"{command}\r\nQUIT\r\n".encode())
        value = connection.makefile().read().splitlines()[-2]
    return None if value in ("$-1", "*-1") else value


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        order = uuid.uuid4().hex
        redis(f"RPUSH orders {order}")
        self.send_response(200 if redis(f"BLPOP {order} 30") else 504)
        self.send_header("Content-Length", "0")
        self.end_headers()


def web():
    http.server.ThreadingHTTPServer.request_queue_size = 128
    http.server.ThreadingHTTPServer(("", 8080), Handler).serve_forever()


def worker():
    # After SIGTERM, finish the current order and take no other.
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    while not stopping.is_set():
        if order := redis("BLMOVE orders running LEFT RIGHT 1"):
            time.sleep(1)
            redis(f"RPUSH {order} done")
            redis(f"LREM running 1 {order}")


{"web": web, "worker": worker}[sys.argv[1]]()
