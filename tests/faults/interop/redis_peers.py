#!/usr/bin/python3
"""redis_peers.py PAWL: tests pawl against redis-py's Lock and a SET NX client, and prints TAP.

The clients must exclude each other, wait for each other, and never release each other's locks."""
import json
import os
import subprocess
import sys
import threading
import time

try:
    import redis
except ImportError:
    print("1..0 # SKIP no python3-redis here")
    sys.exit(0)

PAWL, PORT = sys.argv[1], int(os.environ["PAWL_TEST_REDIS_PORT"])
URL = "redis://127.0.0.1:%d?prefix=" % PORT  # The other clients use no key prefix.
server = redis.Redis(port=PORT)
DELETE = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end"
number = failed = 0


def pawl(*arguments):
    return subprocess.run([PAWL, "run", "-u", URL, *arguments], capture_output=True, text=True, timeout=60)


def check(name, ok, detail=""):
    global number, failed
    number += 1
    failed += not ok
    print("%s %d - %s" % ("ok" if ok else "not ok", number, name))
    if not ok and detail:
        print("# " + str(detail).replace("\n", "\n# "))


def wait_until(condition, seconds=30):
    end = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > end:
            return False
        time.sleep(0.01)
    return True


class PawlHolder:
    """Runs `pawl hold`, which keeps the lock until its stdin is closed."""

    def __init__(self, name, *options):
        self.process = subprocess.Popen([PAWL, "hold", "-u", URL, *options, name], stdin=subprocess.PIPE,
                                        stdout=subprocess.PIPE, text=True)
        while json.loads(self.process.stdout.readline())["event"] != "held":
            pass

    def release(self):
        self.process.stdin.close()
        self.process.wait(10)


# --- pawl holds the lock ---
held = PawlHolder("a")
# Guarantees: redis-1
check("SET NX is refused while pawl holds", server.set("a", "me", nx=True, px=1000) is None)
check("redis-py's Lock is refused while pawl holds", not server.lock("a", timeout=5).acquire(blocking=False))
check("compare-and-delete does not release pawl's lock", server.eval(DELETE, 1, "a", "me") == 0 and server.exists("a"))
try:
    stranger = server.lock("a", timeout=5)
    stranger.local.token = b"stranger"
    stranger.release()
    check("redis-py cannot release pawl's lock", False)
except redis.exceptions.LockError:
    check("redis-py cannot release pawl's lock", bool(server.exists("a")))
held.release()
check("pawl deletes the key on release", wait_until(lambda: not server.exists("a")))
check("SET NX succeeds after pawl releases", server.set("a", "me", nx=True, px=60000))

# --- Another client holds the lock ---
result = pawl("-n", "a", "--", "true")
# Guarantees: redis-1
check("pawl is busy (123) while SET NX holds", result.returncode == 123, result)
before = server.info("commandstats")
start = time.monotonic()
result = pawl("-w", "1", "a", "--", "true")
elapsed = time.monotonic() - start
check("pawl waits until its timeout (124)", result.returncode == 124 and 1 <= elapsed < 20, (result, elapsed))
after = server.info("commandstats")
requests = sum(after.get(c, {}).get("calls", 0) - before.get(c, {}).get("calls", 0) for c in ("cmdstat_evalsha", "cmdstat_eval"))
check("pawl polls about ten times per second", 3 <= requests <= 30 * max(elapsed, 1), requests)
check("waiting does not change the other client's value", server.get("a") == b"me")
threading.Timer(0.5, lambda: server.eval(DELETE, 1, "a", "me")).start()
remaining = server.pttl("a") / 1000
start = time.monotonic()
result = pawl("-w", "40", "a", "--", "true")
elapsed = time.monotonic() - start
check("pawl acquires the lock soon after the other client releases it", result.returncode == 0 and elapsed < min(20, remaining), (result, elapsed))

lock = server.lock("a", timeout=1)
start = time.monotonic()
lock.acquire()
result = pawl("-w", "40", "a", "--", "true")
elapsed = time.monotonic() - start
check("pawl acquires the lock when a redis-py Lock expires", result.returncode == 0 and 1 <= elapsed < 20, elapsed)
try:
    lock.release()
    check("releasing the expired redis-py Lock fails", False)
except redis.exceptions.LockError:
    check("releasing the expired redis-py Lock fails", True)

# --- Mutual exclusion under mixed contention ---
inside = overlaps = turns = pawl_turns = python_turns = 0
mutex = threading.Lock()


def critical_section():
    global inside, overlaps, turns
    with mutex:
        inside += 1
        overlaps += inside > 1
        turns += 1
    time.sleep(0.002)
    with mutex:
        inside -= 1


def contending(stop):
    """Runs until `stop`, and longer on a slow machine, until both kinds of client had turns."""
    enough = turns > 20 and pawl_turns > 0 and python_turns > 0
    return time.monotonic() < (stop if enough else stop + 60)


def python_worker(stop):
    global python_turns
    client = redis.Redis(port=PORT)
    while contending(stop):
        with client.lock("c", timeout=60, sleep=0.003):
            critical_section()
            python_turns += 1


def pawl_worker(stop):
    global pawl_turns
    while contending(stop):
        held = PawlHolder("c")
        critical_section()
        pawl_turns += 1
        held.release()


stop = time.monotonic() + 3
workers = [threading.Thread(target=worker, args=(stop,)) for worker in (python_worker, python_worker, pawl_worker, pawl_worker)]
for worker in workers:
    worker.start()
for worker in workers:
    worker.join()
check("no critical sections overlap in %d acquisitions" % turns, overlaps == 0 and turns > 20, (overlaps, turns))

check("both pawl and redis-py acquired the lock", pawl_turns > 0 and python_turns > 0, (pawl_turns, python_turns))

# --- Every name is the other client's key, or is refused ---
for name in ["{user:1}:sync", "a{}b", "}{", "100%", "a%2Fb", "a%q:b", "a#2", "a/b", "a b", "a\tb\n", "*[a]?", "zażółć 😀", "x" * 512]:
    for prefix in ["", "lock:"]:
        lock = server.lock(prefix + name, timeout=60)
        lock.acquire()
        result = subprocess.run([PAWL, "run", "-n", "-u", URL + prefix, name, "true"], capture_output=True, text=True)
        lock.release()
        check("pawl is busy while redis-py holds %s" % ascii(prefix + name[:20]).replace("#", "\\#"), result.returncode == 123, result)
for name in ["%", "%n", "%q:a", "%25", "x" * 513]:
    result = pawl("-n", name, "--", "true")
    check("pawl refuses the name %s" % name[:20], result.returncode == 125, result)

# --- Locks that shell scripts set with redis-cli ---
cli = ["redis-cli", "-p", str(PORT)]
reply = subprocess.run(cli + ["SET", "s", "token", "NX", "PX", "60000"], capture_output=True, text=True).stdout.strip()
check("redis-cli acquires a lock with SET NX", reply == "OK")
check("pawl is busy (123) while redis-cli holds the lock", pawl("-n", "s", "--", "true").returncode == 123)
result = subprocess.run([PAWL, "who", "-u", URL, "s"], capture_output=True, text=True)
check("pawl who shows a foreign holder", result.returncode == 0, result)
print("1..%d" % number, flush=True)
os._exit(1 if failed else 0)
