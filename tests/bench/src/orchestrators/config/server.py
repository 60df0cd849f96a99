"""A WSGI application that responds after a second."""

import time


def application(environ, start_response):
    environ["wsgi.input"].read()
    time.sleep(1)
    start_response("200 OK", [])
    return [b"finished"]
