#!/usr/bin/env python3
"""A guard on S3, built on conditional writes. It needs only Python's standard library.

    s3_guard.py BUCKET_URL put RESOURCE LOCK TOKEN BY [accept-jump] < DATA
    s3_guard.py BUCKET_URL seal RESOURCE LOCK TOKEN BY
    s3_guard.py BUCKET_URL cat RESOURCE        prints the data
    s3_guard.py BUCKET_URL get RESOURCE        prints token, lock and writer, then the data
    s3_guard.py BUCKET_URL reset RESOURCE TO BY

BUCKET_URL is https://ENDPOINT/BUCKET[/PREFIX]. Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY,
and if needed AWS_SESSION_TOKEN and AWS_REGION.

Exit: 0 done; 1 no such record; 119 refused; 120 the request failed (a write may have been
applied); 121 stale; 124 other writers kept the object busy; 125 any other error.

An object is one line of JSON, followed by the data. The token must be in the body: the ETag does
not cover metadata, so If-Match would not notice a newer token there.
"""
import hashlib
import hmac
import http.client
import json
import os
import random
import sys
import time
import urllib.parse

NO_RECORD, REFUSED, UNREACHABLE, STALE, BUSY, FAILED = 1, 119, 120, 121, 124, 125
MAX_TOKEN = 2**53 - 1
DAY_US = 86_400_000_000
TIMEOUT_S = 25


def fail(status, message):
    print(f"s3_guard: {message}", file=sys.stderr)
    sys.exit(status)


def sha256(data):
    return hashlib.sha256(data).hexdigest()


def signed_headers(method, url, body):
    """Returns the headers of AWS Signature Version 4."""
    now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    body_hash = sha256(body)
    headers = {"host": url.netloc, "x-amz-content-sha256": body_hash, "x-amz-date": now}
    if os.environ.get("AWS_SESSION_TOKEN"):
        headers["x-amz-security-token"] = os.environ["AWS_SESSION_TOKEN"]

    names = ";".join(sorted(headers))
    lines = [f"{name}:{value}" for name, value in sorted(headers.items())]
    canonical = "\n".join([method, url.path, "", *lines, "", names, body_hash])
    scope = f"{now[:8]}/{os.environ.get('AWS_REGION', 'us-east-1')}/s3/aws4_request"
    message = "\n".join(["AWS4-HMAC-SHA256", now, scope, sha256(canonical.encode())])

    signature = b"AWS4" + os.environ["AWS_SECRET_ACCESS_KEY"].encode()
    for part in [*scope.split("/"), message]:
        signature = hmac.digest(signature, part.encode(), "sha256")

    headers["authorization"] = (
        f"AWS4-HMAC-SHA256 Credential={os.environ['AWS_ACCESS_KEY_ID']}/{scope}, "
        f"SignedHeaders={names}, Signature={signature.hex()}"
    )
    return headers


def request(method, address, body=b"", headers=None):
    """Returns the status, the ETag and the body of the reply."""
    url = urllib.parse.urlsplit(address)
    connect = {"http": http.client.HTTPConnection, "https": http.client.HTTPSConnection}[url.scheme]
    connection = connect(url.hostname, url.port, timeout=TIMEOUT_S)
    headers = signed_headers(method, url, body) | (headers or {})
    try:
        connection.request(method, url.path, body, headers)
        reply = connection.getresponse()
        return reply.status, reply.getheader("ETag"), reply.read()
    except (OSError, http.client.HTTPException) as error:
        fail(UNREACHABLE, f"{method} {url.path} on {url.hostname}: {error}")
    finally:
        connection.close()


def load(address):
    """Returns the header, the data and the ETag. The header is empty if there is no object."""
    status, etag, body = request("GET", address)
    if status == 404 and b"<Code>NoSuchKey</Code>" in body:  # a missing bucket is 404 too
        return {}, b"", None
    if status != 200:
        fail(UNREACHABLE, f"cannot read the object: HTTP {status}; check bucket and credentials")

    line, _, data = body.partition(b"\n")
    return json.loads(line), data, etag


def update(address, change_header, new_data=None):
    """Replaces the object with a conditional write, and retries after a conflict."""
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        header, old_data, etag = load(address)
        change_header(header)
        header["nonce"] = os.urandom(16).hex()  # no ETag repeats, even after a reset

        body = json.dumps(header).encode() + b"\n" + (old_data if new_data is None else new_data)
        condition = {"If-Match": etag} if etag else {"If-None-Match": "*"}
        status, _, _ = request("PUT", address, body, condition)
        if status == 200:
            return
        if status not in (404, 409, 412):
            fail(UNREACHABLE, f"cannot write the object: HTTP {status}")
        time.sleep(random.uniform(0, 0.05))

    fail(BUSY, "other writers kept changing the object; nothing was written")


def parse_token(text):
    if text in ("", "0"):
        fail(REFUSED, "no token")
    if not text.isdecimal() or int(text) > MAX_TOKEN:
        fail(REFUSED, f"damaged token {text!r}: must be a number from 1 to {MAX_TOKEN}")
    return int(text)


def write(address, data, lock, token_text, by, option=None):
    """Stores the token with the data. With data=None, keeps the old data: that is a seal."""
    token = parse_token(token_text)

    def check_and_advance(header):
        current = int(header["token"]) if header else 0
        if header and header["lock"] != lock:
            fail(REFUSED, f"wrong lock: the resource belongs to lock {header['lock']!r}")
        if token > max(current, time.time_ns() // 1000) + DAY_US and option != "accept-jump":
            fail(REFUSED, f"damaged token {token}: more than a day ahead; see accept-jump")
        if token < current:
            fail(STALE, f"stale token {token}; current is {current}, from {header['by']}")
        header.update(token=str(token), lock=lock, by=by)

    update(address, check_and_advance, data)


def reset(address, token_text, by):
    token = parse_token(token_text)

    def set_token(header):
        if not header:
            fail(NO_RECORD, "no such record")
        header.update(token=str(token), by=by)

    update(address, set_token)


def show(address, command):
    header, data, _ = load(address)
    if not header:
        fail(NO_RECORD, "no such record")

    if command == "get":
        print(header["token"], header["lock"], header["by"], sep="\n", flush=True)
    sys.stdout.buffer.write(data)


def main(bucket_url, command, resource, *arguments):
    # The key is escaped so that it has no slashes. The URL then escapes the key.
    key = urllib.parse.quote(resource, safe="") + ".record"
    address = f"{bucket_url.rstrip('/')}/{urllib.parse.quote(key)}"

    if command == "put":
        write(address, sys.stdin.buffer.read(), *arguments)
    elif command == "seal":
        write(address, None, *arguments)
    elif command == "reset":
        reset(address, *arguments)
    elif command in ("cat", "get"):
        show(address, command)
    else:
        fail(FAILED, __doc__)


if __name__ == "__main__":
    if len(sys.argv) < 4:
        fail(FAILED, __doc__)
    try:
        main(*sys.argv[1:])
    except Exception as error:  # Python would exit with 1, which means "no such record"
        fail(FAILED, f"{type(error).__name__}: {error}")
