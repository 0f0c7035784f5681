"""Usage: etcd_relay.py LISTEN_PORT ETCD_PORT START_ERROR_MS DATE_ERROR_S

Relays gRPC to etcd, and adds START_ERROR_MS to the start time in the IDs of short leases. The clock
of etcd itself cannot be shifted, because Go programs do not read it through libc.

Like an Envoy sidecar, it refuses HTTP/1.0 itself. Its Date header is DATE_ERROR_S ahead.
"""
import asyncio
import email.utils
import re
import sys
import time

listen_port, etcd_port, start_error_ms, date_error_s = map(int, sys.argv[1:])

# Field 2 (the ID) of a LeaseGrantResponse, followed by a TTL of one or two seconds.
LEASE_ID = re.compile(rb"(?<=\x10)[\x80-\xff]{6,8}[\x01-\x7f](?=\x18[\x01\x02])")


def shift_start_time(match):
    length = len(match[0])
    lease_id = sum((byte & 0x7F) << 7 * i for i, byte in enumerate(match[0]))
    age_ms = (time.time_ns() // 10**6 - (lease_id >> 8)) % 2**40
    if age_ms < 86400_000:  # Otherwise etcd has not chosen this number.
        lease_id += start_error_ms << 8
    return bytes(lease_id >> 7 * i & 0x7F | (i < length - 1) << 7 for i in range(length))


async def copy(reader, writer, change=lambda data: data):
    while data := await reader.read(65536):
        writer.write(change(data))
    writer.close()


async def serve(reader, writer):
    first = await reader.read(65536)
    if first.startswith(b"PRI"):
        etcd_reader, etcd_writer = await asyncio.open_connection("127.0.0.1", etcd_port)
        etcd_writer.write(first)
        await asyncio.gather(
            copy(reader, etcd_writer),
            copy(etcd_reader, writer, lambda data: LEASE_ID.sub(shift_start_time, data)),
        )
    else:
        date = email.utils.formatdate(time.time() + date_error_s, usegmt=True)
        writer.write(f"HTTP/1.1 426 Upgrade Required\r\nDate: {date}\r\n\r\n".encode())
    writer.close()


async def main():
    server = await asyncio.start_server(serve, "127.0.0.1", listen_port)
    await server.serve_forever()


asyncio.run(main())
