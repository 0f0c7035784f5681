"""The commands "open", "acquire" and "release" of worker.c."""

import sys

import pawl

for line in sys.stdin:
    command, _, argument = line.rstrip("\n").partition(" ")
    if command == "open":
        client = pawl.Client(argument)
    elif command == "acquire":
        lock = client.acquire(argument)
    else:
        lock.release()
    print(0, lock.token if command == "acquire" else "", flush=True)
