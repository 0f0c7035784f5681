"""envoy_redis.py LISTEN_PORT PORT[,PORT...] [old]: emulates the redis_proxy filter of Envoy.

Commands with a key go to each PORT in turn, or to the cluster node that it names. Like Envoy 1.40,
it reports a cluster in INFO and a standalone server in HELLO, and refuses other commands.
With "old", it refuses INFO and HELLO too.
"""
import itertools
import socket
import socketserver
import sys

LISTEN_PORT = int(sys.argv[1])
SERVER_PORTS = itertools.cycle(map(int, sys.argv[2].split(",")))
KEYLESS = {b"CLUSTER", b"CONFIG", b"HELLO", b"INFO", b"SCAN", b"SUBSCRIBE"}
INFO = b"redis_version:7.0.0\r\nredis_mode:cluster\r\nrun_id:" + b"a" * 40 + b"\r\n"
REPLIES = {} if "old" in sys.argv else {
    b"INFO": b"$%d\r\n%s\r\n" % (len(INFO), INFO),
    b"HELLO": b"*4\r\n$4\r\nmode\r\n$10\r\nstandalone\r\n$4\r\nrole\r\n$6\r\nmaster\r\n",
}


def read_message(stream):
    line = stream.readline()
    if line.startswith(b"*"):
        return line + b"".join(read_message(stream) for _ in range(int(line[1:])))
    if line.startswith(b"$") and int(line[1:]) >= 0:
        return line + stream.read(int(line[1:]) + 2)
    return line


def forward(request, port):
    with socket.create_connection(("127.0.0.1", port)) as server:
        server.sendall(request)
        reply = read_message(server.makefile("rb"))
    return forward(request, int(reply.split(b":")[-1])) if reply.startswith(b"-MOVED") else reply


class Relay(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True

    def handle(self):
        while request := read_message(self.rfile):
            name = request.split(b"\r\n")[2]
            if name in KEYLESS:
                self.wfile.write(REPLIES.get(name, b"-unsupported command '%s'\r\n" % name))
            else:
                self.wfile.write(forward(request, next(SERVER_PORTS)))


socketserver.ThreadingTCPServer(("127.0.0.1", LISTEN_PORT), Relay).serve_forever()
