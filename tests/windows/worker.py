"""worker.py URL NAME PORT: contends for a lock. See test_races.py."""

import os
import socket
import sys

import pawl

url, name, port = sys.argv[1:]
referee = socket.create_connection(("127.0.0.1", int(port)))


def tell(text):
    referee.sendall(f"{text}\n".encode())
    if not referee.recv(1):
        sys.exit()


with pawl.Client(url, ttl=int(os.environ["TTL_MS"]) / 1000) as client:
    while True:
        with client.lock(name) as lock:
            tell(f"enter python {lock.token}")
            tell("leave")
