"""The queue of waiters, which pawl shares with etcd's own lock clients."""

import base64
import ctypes
import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest
from faults.test_waiters import serve
from harness.command import pawl
from harness.libpawl import Busy, Client, Lost, Unsafe, shim_variable
from harness.process import background, defer
from harness.proxy import Proxy
from harness.timing import FULL, PATIENCE, SLACK, TTL, takes, wait_until


def start_etcdctl(etcd, file):
    """Start `etcdctl lock`. Once it has the lock, it creates the file and waits for its removal."""
    script = "touch $0; while [ -e $0 ]; do sleep 0.05; done"
    return background(
        "etcdctl",
        f"--endpoints={etcd.address}",
        "--dial-timeout=30s",
        "lock",
        "--ttl=300",
        "--",
        "/locks/n",
        "sh",
        "-c",
        script,
        file,
    )


def test_adoption_is_refused_while_etcdctl_waits(etcd, directory):
    client = Client(etcd.url)
    ticket = client.acquire().detach()
    start_etcdctl(etcd, directory / "granted")
    etcd.await_keys(2)
    with pytest.raises(Unsafe, match="another program"):
        client.acquire(ticket=ticket)
    assert len(client.inspect()) == 2 and not (directory / "granted").exists()


def test_arriving_waiters_do_not_starve_a_hand_over(etcd):
    proxy, numbers = Proxy(etcd), itertools.count()
    client = Client(proxy.url)
    lock = client.acquire()
    token = lock.token

    def add_waiter(request):
        etcd.put(f"/locks/n/1-{next(numbers)}", "pawl=1&pid=1")
        return request

    proxy.requests.rewrite = add_waiter
    ticket = lock.detach()
    assert client.acquire(ticket=ticket).token > token
    proxy.requests.rewrite = bytes


@pytest.mark.parametrize("value", ["", "candidate", "pawl=1&", "web1"])
def test_adoption_keeps_a_foreign_key_that_arrives_after_its_read(etcd, value):
    proxy = Proxy(etcd)
    client = Client(proxy.url)
    ticket = client.acquire().detach()

    def add_waiter_before_the_write(request):
        if b"pid=" in request:
            etcd.put("/locks/n/foreign", value)
        return request

    proxy.requests.rewrite = add_waiter_before_the_write
    with pytest.raises(Unsafe, match="another program"):
        client.acquire(ticket=ticket)
    assert len(etcd.keys()) == 2


# Guarantees: etcd-1
def test_queue_is_shared_with_etcdctl_and_the_lock_service(etcd, directory):
    client, second, last = Client(etcd.url), directory / "second", directory / "last"
    lock = client.acquire()
    start_etcdctl(etcd, second)
    etcd.await_keys(2)
    pool = ThreadPoolExecutor()
    defer(pool.shutdown, False)
    third = pool.submit(etcd.call, "lock/lock", name=base64.b64encode(b"/locks/n").decode())
    etcd.await_keys(3)
    fourth = Client(etcd.url).start()
    etcd.await_keys(4)
    start_etcdctl(etcd, last)
    etcd.await_keys(5)

    assert not second.exists()
    lock.release()
    wait_until(second.exists)
    with pytest.raises(Busy, match="another program"):
        client.acquire(wait=0)

    assert not third.done()
    second.unlink()
    key = base64.b64decode(third.result(PATIENCE)["key"]).decode()
    assert not fourth.client.next_event()
    etcd.call("lock/unlock", key=key)
    fourth.await_grant()

    assert not last.exists()
    fourth.release()
    wait_until(last.exists)
    last.unlink()
    client.cycle()


# Guarantees: etcd-1
def test_prefix_parameter_is_used_verbatim(etcd):
    Client(f"etcd://{etcd.address}?prefix=/locks/orders-").acquire("7")
    assert len(etcd.keys("/locks/orders-7/")) == 1
    assert Client(etcd.url).is_busy("orders-7")


def test_names_with_a_common_prefix_are_independent(etcd):
    names = ["a", "a/b", "a/b/c", "a0", "a%2Fb", "a%2F", "a/", "/", "%token", "0"]
    client = Client(etcd.url)
    for order in names, reversed(names):
        for lock in [client.acquire(name, wait=0) for name in order]:
            lock.release()


# Guarantees: etcd-12
def test_token_derives_from_the_create_revision(etcd):
    def holder_revision():
        [pair] = etcd.get()
        return int(pair["create_revision"])

    url = f"{etcd.url}?token=revision"
    lock = Client(url).acquire()
    assert lock.token == holder_revision()

    # A waiter's token does not depend on the revision at which its wait ends.
    waiter = Client(url).start()
    etcd.await_keys(2)
    for _ in range(5):
        etcd.put("elsewhere")
    lock.release()
    assert waiter.await_grant().token == holder_revision()
    waiter.release()

    token = Client(etcd.url).acquire().token
    base = int(etcd.get("/locks/%token")[0]["value"].split()[1])
    assert base > 1_700_000_000_000_000 and token == base + holder_revision()


def test_inspection_shows_the_granted_token_or_none_after_an_advance(etcd):
    client = Client(etcd.url)
    lock = client.acquire()
    waiter = Client(etcd.url).start()
    etcd.await_keys(2)
    for name in "n", None:
        assert [entry.token for entry in waiter.client.inspect(name)] == [lock.token, 0]
        client.advance_tokens()
    assert client.break_lock().token == lock.token

    # The base changed while this holder waited, so its token cannot be reconstructed.
    waiter.await_grant()
    assert [entry.token for entry in client.inspect()] == [0]


def test_waiter_whose_reply_is_lost_queues_only_once(etcd, proxy):
    def close_once_queued(reply):
        if len(etcd.keys()) < 2:
            return reply
        proxy.replies.rewrite = bytes
        return b""

    proxy.replies.rewrite = close_once_queued
    lock = Client(etcd.url).acquire()
    waiter = Client(proxy.url).start()
    wait_until(etcd.watchers)
    etcd.await_keys(2)
    lock.release()
    waiter.await_grant().release()
    assert not etcd.keys()


def test_waiter_queues_again_after_its_key_is_deleted(etcd):
    lock = Client(etcd.url).acquire()
    waiter = Client(etcd.url).start()
    etcd.await_keys(2)
    etcd.call("kv/deleterange", key=etcd.keys()[1])
    lock.release()
    waiter.await_grant().release()


@pytest.mark.slow
def test_waiter_queues_again_after_its_lease_expires(etcd, proxy):
    client = Client(etcd.url)
    lock = client.acquire()
    waiter = Client(proxy.url, TTL).start()
    etcd.await_keys(2)
    proxy.frozen = True
    etcd.await_keys(1)

    lock.release()
    lock = client.acquire()
    proxy.heal()
    etcd.await_keys(2)
    assert not waiter.client.next_event()
    lock.release()
    waiter.await_grant().verify()


def test_waiter_polls_if_a_key_is_too_long_to_watch(etcd):
    etcd.put(key := "/locks/n/" + "0" * 1880)
    waiter = Client(etcd.url).start()
    etcd.await_keys(2)
    etcd.call("kv/deleterange", key=key)
    with takes(at_most=SLACK):
        waiter.await_grant()


def lock_requests(etcd):
    return etcd.requests("Txn") + etcd.requests("DeleteRange")


# Guarantees: etcd-19
@pytest.mark.slow
def test_release_wakes_one_waiter(etcd):
    count = 100  # bench/run measures 1,000 waiters, which needs an idle machine.
    lock, waiters = Client(etcd.url).acquire(), []
    for i in range(1, count + 1):
        waiters.append(Client(etcd.url).start())
        if i % 20 == 0:
            etcd.await_keys(i + 1)

    # A handover costs two requests, and each waiter polls every 30 s. Waking all waiters would
    # cost count / 2 requests.
    before = lock_requests(etcd)
    serve(lock, waiters, hold=0)
    assert lock_requests(etcd) - before < 6 * count


@pytest.mark.slow
def test_waiter_never_misses_a_release_just_before_its_watch_starts(etcd):
    def contend(client):
        for _ in range(2000 if FULL else 300):
            client.cycle(wait=1 + SLACK)  # A missed release would take 30 s.

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(contend, [Client(etcd.url) for _ in range(3)]))


def test_reconnected_waiter_raises_the_token_base_only_for_its_grant(etcd, proxy):
    """An overloaded member makes all waiters reconnect, so that must not add much load."""
    lock = Client(etcd.url).acquire()
    waiter = Client(proxy.url).start()
    wait_until(etcd.watchers)
    reads, requests = etcd.requests("Range"), lock_requests(etcd)  # Range reads only the base.

    proxy.cut()
    wait_until(lambda: lock_requests(etcd) > requests)
    assert etcd.requests("Range") == reads
    lock.release()
    waiter.await_grant()
    assert etcd.requests("Range") > reads


@pytest.mark.slow
def test_half_open_watch_stream_is_detected(etcd, proxy):
    lock = Client(etcd.url).acquire()
    waiter = Client(f"etcd://127.0.0.1:{proxy.ports[0]},{etcd.address}/locks/", TTL).start()
    wait_until(etcd.watchers)
    assert lock.stays_held(0.3)  # The waiter checks once more when its watch starts.

    proxy.half_open()
    lock.release()
    waiter.await_grant()


# Guarantees: etcd-19
@pytest.mark.slow
def test_waiter_polls_while_its_watch_stream_is_down(etcd, proxy):
    lock = Client(etcd.url).acquire()
    waiter = Client(proxy.url).start()
    etcd.await_keys(2)

    stream_fails = shim_variable(ctypes.c_bool, "periodic_timers_fail")
    stream_fails.value = True
    defer(setattr, stream_fails, "value", False)
    proxy.cut()
    assert lock.stays_held(1.5)  # The waiter reconnects and finds the lock busy.
    lock.release()
    waiter.await_grant()


# Guarantees: set-2
@pytest.mark.slow
def test_waiter_for_a_semaphore_writes_nothing(etcd):
    holder = Client(etcd.url)
    holder.acquire("n")
    holder.acquire("n#2")
    Client(etcd.url).start(slots=2)
    etcd.await_keys(1, "/locks/n#0/")  # the turnstile

    # A stall longer than the turnstile's TTL would cause a few writes, but not one per scan.
    proposals, scans = etcd.proposals(), etcd.requests("Txn")
    wait_until(lambda: etcd.requests("Txn") >= scans + 40)
    assert etcd.proposals() - proposals < 10


def queue(client):
    """Return "r" or "w" and the position of each entry."""
    return " ".join(f"{'wr'[entry.shared]}{entry.position}" for entry in client.inspect())


# Guarantees: etcd-20
def test_etcdctl_waits_for_readers_and_blocks_later_ones(etcd, directory):
    client, held = Client(etcd.url), directory / "held"
    first = client.acquire(shared=True)
    second = client.acquire(shared=True)
    writer = start_etcdctl(etcd, held)
    etcd.await_keys(3)
    late = client.start(shared=True)
    etcd.await_keys(4)
    assert queue(client) == "r0 r0 w1 r2"

    second.verify()
    second.release()
    etcd.await_keys(3)
    assert not held.exists()
    first.release()
    wait_until(held.exists)
    assert not client.next_event()

    held.unlink()
    late.await_grant()
    assert writer.wait(PATIENCE) == 0


# Guarantees: etcd-20
def test_expired_reader_does_not_affect_other_readers(etcd):
    expired = Client(etcd.url).acquire(shared=True)
    [lease] = etcd.leases()
    kept = Client(etcd.url).acquire(shared=True)
    writer = Client(etcd.url).start()
    etcd.await_keys(3)

    etcd.call("lease/revoke", ID=lease)
    with pytest.raises(Lost):
        expired.verify()
    kept.verify()
    assert not writer.client.next_event()

    token = kept.token
    kept.client.close_patiently()
    assert writer.await_grant().token > token


# Guarantees: etcd-20
@pytest.mark.slow
def test_break_ends_all_holding_readers_but_no_waiter(etcd):
    readers = Client(etcd.url)
    locks = [readers.acquire(shared=True) for _ in range(300)]
    writer = Client(etcd.url).start()
    etcd.await_keys(301)
    readers.start(shared=True)
    etcd.await_keys(302)

    assert writer.client.break_lock().token == locks[0].token
    assert queue(writer.client) == "w0 r1"
    writer.await_grant()
    for lock in locks:
        assert lock.token < writer.token
        with pytest.raises(Lost):
            lock.verify()


def put_data(etcd, directory):
    etcd.put("/locks/n/database", "secret")


def put_data_behind_a_reader(etcd, directory):
    """A key that starts with the readers' mark joins the readers before it."""
    Client(etcd.url).acquire(shared=True)
    etcd.put("/locks/n/~alice", "secret")


def put_a_long_key(etcd, directory):
    etcd.put("/locks/n/\033" + "k" * 3000)


def use_a_nested_prefix(etcd, directory):
    Client(f"{etcd.url}n/").cycle()


def hold_with_etcdctl(etcd, directory):
    start_etcdctl(etcd, directory / "held")
    wait_until((directory / "held").exists)


@pytest.mark.parametrize(
    "write",
    [put_data, put_data_behind_a_reader, put_a_long_key, use_a_nested_prefix, hold_with_etcdctl],
)
def test_break_deletes_nothing_if_a_holder_is_foreign(etcd, directory, write):
    write(etcd, directory)
    pairs = etcd.get()
    assert pairs

    message = pawl("break", "-u", etcd.url, "n", status=119)
    assert "the key '/locks/n/" in message and "delete the key" in message
    assert "secret" not in message and "\033" not in message
    assert etcd.get() == pairs


@pytest.mark.parametrize("has_lease", [False, True])
def test_value_of_an_application_is_never_shown(etcd, has_lease):
    lease = etcd.call("lease/grant", TTL=600)["ID"] if has_lease else "0"
    etcd.put("/locks/n/0", "secret", lease=lease)

    outputs = [
        pawl("run", "-u", etcd.url, "-w", "0.1", "n", "true", status=None),
        pawl("who", "-u", etcd.url, "n"),
        pawl("ls", "-u", etcd.url, "--json"),
    ]
    assert "another program" in outputs[1]
    assert "secret" not in "".join(outputs)


def test_break_passes_the_lock_to_a_foreign_waiter(etcd, directory):
    client = Client(etcd.url)
    client.acquire()
    start_etcdctl(etcd, directory / "held")
    etcd.await_keys(2)

    assert client.break_lock().was_held
    wait_until((directory / "held").exists)


def test_reader_whose_reply_is_lost_keeps_its_key(etcd, proxy):
    client = Client(proxy.url)
    client.acquire(shared=True)
    proxy.replies.drop = True
    lock = client.start(shared=True)
    etcd.await_keys(2)

    proxy.disconnect()
    proxy.heal()
    lock.await_grant(PATIENCE).verify()
    assert queue(client) == "r0 r0"
