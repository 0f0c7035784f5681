"""pawl doctor on etcd."""

import pytest
from harness.command import doctor_problems, pawl, pawl_json
from harness.process import PAWL, background, reserve_port, run
from harness.proxy import Proxy
from harness.servers import Etcd, etcd_cluster, etcd_url
from harness.timing import PATIENCE

pytestmark = pytest.mark.command

# The minimum TTL is then 5 s, and a busy machine causes no election.
SLOW_ELECTIONS = "--heartbeat-interval=300", "--election-timeout=3000"


def start_cluster(count, *options):
    """Each member has its own address."""
    return etcd_cluster(
        [Etcd(*options, host=f"127.0.0.{i + 1}", prefix="", start=False) for i in range(count)]
    )


def usual(etcd):
    """Return the findings about the installed version."""
    is_old = etcd.version < (3, 4, 31) or (3, 5) <= etcd.version < (3, 5, 13)
    return {"E01 warning"} if is_old else set()


def report(url, status):
    return pawl("doctor", "-w", "60s", url, status=status)


def rewritten(etcd, old, new):
    """Return the address of a proxy that replaces bytes in the replies."""
    assert len(old) == len(new)
    proxy = Proxy(etcd)
    proxy.replies.rewrite = lambda data: data.replace(old, new)
    return f"127.0.0.1:{proxy.ports[0]}"


@pytest.mark.slow
def test_healthy_cluster_risky_urls_and_failed_members():
    first, second, third = members = start_cluster(3, *SLOW_ELECTIONS)
    url, known = etcd_url(members), usual(first)
    assert doctor_problems(url) == known
    assert "        etcdctl role grant-permission locks readwrite --prefix=true /pawl/" in report(
        url, status=len(known)
    )

    assert doctor_problems(first.url) == known | {"E04 warning"}
    duplicate = f"{first.url},127.0.0.1:{Proxy(first).ports[0]},{second.address}"
    assert doctor_problems(duplicate) == known | {"E04 warning", "E12 warning"}
    text = report(duplicate, status=1)
    assert "E04  endpoints: the URL lists 2 member(s), and the cluster has 3" in text
    assert "E12  independence: 2 of 3 endpoints are the same member" in text

    assert "E06 warning" in doctor_problems("-t", "3s", url)
    assert "E08 warning" in doctor_problems(f"{url}?token=revision")
    assert doctor_problems("--for", "correctness", url) == known | {"C05 unsafe"}

    third.kill()
    first.await_ready()
    assert "E03 warning" in doctor_problems(url)
    second.pause()
    assert background(PAWL, "doctor", "-w", "8s", url).wait(PATIENCE) in (2, 120)


def test_too_few_members():
    etcd = Etcd()
    assert doctor_problems(etcd.url) == usual(etcd) | {"E02 warning"}
    assert "E06 warning" in doctor_problems("-t", "2s", etcd.url)
    assert "E02 warning" in doctor_problems(etcd_url(start_cluster(2)))


def test_members_on_one_host():
    members = etcd_cluster([Etcd(start=False) for _ in range(2)])
    assert "E12 warning" in doctor_problems(etcd_url(members))


@pytest.mark.slow
def test_full_store():
    etcd = Etcd("--quota-backend-bytes=400000")
    pawl("run", "-u", etcd.url, "warm", "true")
    etcd.fill()
    assert "E05 unsafe" in doctor_problems(etcd.url, wait=20)


def test_old_and_mixed_versions():
    etcd = Etcd(prefix="")
    real = "%d.%d.%d" % etcd.version

    def claiming(version):
        return rewritten(etcd, real.encode(), version[: len(real)].encode())

    url = f"etcd://{claiming('3.4.30')}"
    assert "E01 warning" in doctor_problems(url)
    assert "may revoke valid leases" in report(url, status=1)
    assert "E01 warning" in doctor_problems(f"{etcd.url},{claiming('3.9.10')}")


# Guarantees: etcd-3
def test_two_clusters_in_one_url():
    members = [Etcd(), Etcd()]
    assert "E13 unsafe" in doctor_problems(etcd_url(members))
    assert f"E13  cluster: found a different cluster at {members[1].address}" in report(
        etcd_url(members), status=2
    )


@pytest.mark.slow
def test_grpc_proxy_and_silent_member():
    etcd, address = Etcd(), f"127.0.0.1:{reserve_port()}"
    background(
        "etcd",
        "grpc-proxy",
        "start",
        f"--endpoints={etcd.address}",
        f"--listen-addr={address}",
        f"--advertise-client-url={address}",
    )
    run(
        "etcdctl", "--dial-timeout=60s", "--command-timeout=60s", "--endpoints", address, "get", "x"
    )
    assert "C01 unsafe" in doctor_problems(f"etcd://{address}", wait=3)
    assert "a grpc-proxy cannot renew" in pawl(
        "run", "-n", "-u", f"etcd://{address}", "n", "true", status=120
    )

    etcd.pause()
    assert "not reply" in pawl("doctor", "-w", "4s", etcd.url, status=120)


def test_overdue_lease_in_who_ls_and_doctor():
    etcd = Etcd(prefix="")
    etcd.call("lease/grant", ID=-42, TTL=600)
    etcd.put("/pawl/stuck/1", "", lease=-42)

    def holder(url):
        return pawl_json("who", "-u", url, "stuck")[0]["holders"][0]

    assert holder(etcd.url).get("overdue_ms") is None and holder(etcd.url)["remaining_ms"] > 0

    # The proxy emulates the fault. It swaps the protobuf tags of the lease's ID and its TTL.
    minus_42 = b"\xd6" + b"\xff" * 8 + b"\x01"
    url = "etcd://" + rewritten(etcd, b"\x10" + minus_42 + b"\x18", b"\x18" + minus_42 + b"\x10")
    assert holder(url)["overdue_ms"] == 42000 and holder(url).get("remaining_ms") is None
    assert "overdue by 42 s" in pawl("who", "-w", "60s", "-u", url, "stuck")
    assert "overdue-by-42s" in pawl("ls", "-w", "60s", "-u", url)
    assert "E15 warning" in doctor_problems(url)
    assert "E15  expiry: the lease of 'stuck' is overdue by 42 s" in report(url, status=1)


@pytest.mark.slow
def test_history_that_is_never_compacted():
    etcd = Etcd()

    def level():
        findings = pawl_json("doctor", "-w", "60s", etcd.url, status=None)
        return [finding["level"] for finding in findings if finding["id"] == "E17"]

    assert level() == ["note"]
    run(
        "curl",
        "-sf",
        "--noproxy",
        "*",
        "--parallel",
        "-d",
        '{"key": "eA=="}',
        f"http://{etcd.address}/v3/kv/put?[1-10001]",
    )
    assert "E17 warning" in doctor_problems(etcd.url)
    etcd.call("kv/compaction", revision=10000)
    assert level() == ["ok"]


def test_learner_in_the_url():
    etcd, learner = Etcd(), Etcd(host="127.0.0.2", start=False)
    etcd.call("cluster/member/add", peerURLs=[learner.peer_url], isLearner=True)
    learner.command += [
        "--name=new",
        "--initial-cluster-state=existing",
        f"--initial-cluster=default={etcd.peer_url},new={learner.peer_url}",
    ]
    learner.spawn()
    learner.ctl("endpoint", "status")  # This waits for the connection.
    assert "E04 warning" in doctor_problems(etcd_url([etcd, learner]))


@pytest.mark.slow
def test_permissions_from_acl_are_sufficient_and_missing_ones_are_reported():
    members = start_cluster(3, *SLOW_ELECTIONS)
    etcd, url = members[0], etcd_url(members)
    script = pawl("doctor", "--acl", url.replace("//", "//app@"), stderr=None)
    assert len(script.splitlines()) == 3
    script = script.replace("etcdctl", f"etcdctl --command-timeout=30s --endpoints={etcd.address}")
    run("sh", "-ec", script.replace("user add app", "user add app:secret"))
    etcd.call("auth/user/add", name="root", password="rootpw")
    etcd.call("auth/user/grant", user="root", role="root")
    etcd.enable_authentication()

    # Since 3.5.28, only root may read the status of a member.
    app = url.replace("//", "//app:secret@")
    assert doctor_problems(app) == (
        {"E01 unseen", "E05 unseen"} if etcd.version >= (3, 5, 28) else usual(etcd)
    )
    assert "authentication failed" in pawl("doctor", app.replace("secret", "wrong"), status=125)
    assert {"C01 unsafe", "E10 unsafe"} <= doctor_problems(url, wait=20)
    assert "C01 unsafe" in doctor_problems(f"{app}/other/", wait=20)
