"""restricted_redis.py PORT RESTRICTION...: emulates a managed service in front of a local Redis.

Prints the port on which it listens. The restrictions are:

    INFO, TIME               scripts may not call the command
    keys                     scripts may not access undeclared keys
    run_id, master_replid2   INFO does not have the field
"""
import contextlib
import hashlib
import socket
import sys
import threading

SERVER_PORT = int(sys.argv[1])
RESTRICTIONS = sys.argv[2:]

# Replaces the `redis` object for the script that follows.
PRELUDE = ("local restricted = {%s}" % ", ".join(f"{name} = true" for name in RESTRICTIONS) + r"""
local declared = {}
for _, key in ipairs(KEYS) do declared[key] = true end

local function keys_of(command, ...)
  if command == 'INFO' or command == 'TIME' or command == 'PUBLISH' then return {} end
  if command == 'EXISTS' or command == 'DEL' then return {...} end
  return {(...)}
end

local function restrict(call)
  return function(command, ...)
    if restricted[command] then error('This Redis command is not allowed from script') end
    for _, key in ipairs(keys_of(command, ...)) do
      if restricted.keys and not declared[key] then error('undeclared key, key: ' .. key) end
    end

    local reply = call(command, ...)
    if command == 'INFO' then
      for field in pairs(restricted) do reply = reply:gsub('\n' .. field .. ':[^\n]*', '') end
    end
    return reply
  end
end

local redis = {
  call = restrict(redis.call),
  pcall = restrict(redis.pcall),
  error_reply = redis.error_reply,
  status_reply = redis.status_reply,
}
""").encode()

scripts = {}


def read_commands(stream):
    while header := stream.readline():
        n_args = int(header[1:])
        yield [stream.read(int(stream.readline()[1:]) + 2)[:-2] for _ in range(n_args)]


def forward_commands(client, server):
    with contextlib.suppress(OSError):
        for args in read_commands(client.makefile("rb")):
            if args[0] == b"EVALSHA" and args[1] in scripts:
                args[:2] = b"EVAL", scripts[args[1]]
            if args[0] == b"EVAL":
                scripts[hashlib.sha1(args[1]).hexdigest().encode()] = args[1]
                args[1] = PRELUDE + args[1]

            body = b"".join(b"$%d\r\n%s\r\n" % (len(arg), arg) for arg in args)
            server.sendall(b"*%d\r\n%s" % (len(args), body))
    server.shutdown(socket.SHUT_WR)


def forward_replies(client, server):
    hidden = tuple(f"{name}:".encode() for name in RESTRICTIONS)
    with contextlib.suppress(OSError):
        for line in server.makefile("rb"):
            # Renaming a field keeps the length of the reply.
            client.sendall(b"_" + line[1:] if line.startswith(hidden) else line)


def main():
    listener = socket.create_server(("127.0.0.1", 0))
    print(listener.getsockname()[1], flush=True)

    while True:
        pair = listener.accept()[0], socket.create_connection(("127.0.0.1", SERVER_PORT))
        for end in pair:
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for forward in forward_commands, forward_replies:
            threading.Thread(target=forward, args=pair, daemon=True).start()


main()
