"""Scales a service of this stack by the traffic that it receives. Replace `desired_replicas` with your own policy."""

import http.client
import json
import math
import os
import socket
import sys
import time

SERVICE = f"{os.environ['ROSTER_STACK']}_{sys.argv[1]}"


def desired_replicas(bytes_per_second):
    return min(max(math.ceil(bytes_per_second / 15_000), 1), 4)


def docker(method, path, body=None):
    connection = http.client.HTTPConnection("docker")
    with socket.socket(socket.AF_UNIX) as connection.sock:
        connection.sock.connect("/var/run/docker.sock")
        connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
        response = connection.getresponse()
        if response.status != 200:
            raise OSError(f"{method} {path}: {response.status} {response.read().decode()}")
        return json.load(response)


def received_bytes():
    """The counter of each of the service's containers."""
    counters = {}
    for container in docker("GET", "/containers/json"):
        if container["Labels"].get("com.docker.swarm.service.name") == SERVICE:
            stats = docker("GET", f"/containers/{container['Id']}/stats?stream=false&one-shot=true")
            counters[container["Id"]] = sum(network["rx_bytes"] for network in stats.get("networks", {}).values())
    return counters


def scale(replicas):
    service = docker("GET", f"/services/{SERVICE}")
    mode = service["Spec"]["Mode"]["Replicated"]
    if mode["Replicas"] != replicas:
        print(f"scaling from {mode['Replicas']} to {replicas}")
        mode["Replicas"] = replicas
        docker("POST", f"/services/{SERVICE}/update?version={service['Version']['Index']}", service["Spec"])


previous, previous_time = received_bytes(), time.monotonic()
while True:
    time.sleep(2)
    try:
        current, now = received_bytes(), time.monotonic()
        rate = sum(max(count - previous.get(key, 0), 0) for key, count in current.items()) / (now - previous_time)
        previous, previous_time = current, now
        scale(desired_replicas(rate))
    except OSError as error:  # for example, a container was removed after it was listed
        print(error, file=sys.stderr)
