"""Usage: etcd_clock_relay.py LISTEN_PORT ETCD_PORT SECONDS|none

Relays gRPC to etcd, and answers HTTP/1 itself with a Date header that is SECONDS ahead. With "none"
it closes HTTP/1 connections, like a port that serves only gRPC. The clock of etcd itself cannot be
shifted, because Go programs do not read it through libc.
"""
import asyncio
import email.utils
import sys
import time

listen_port, etcd_port, offset = sys.argv[1:]


async def copy(reader, writer):
    while data := await reader.read(65536):
        writer.write(data)
    writer.close()


async def serve(reader, writer):
    first = await reader.read(65536)
    if first.startswith(b"PRI"):
        etcd_reader, etcd_writer = await asyncio.open_connection("127.0.0.1", int(etcd_port))
        etcd_writer.write(first)
        await asyncio.gather(copy(reader, etcd_writer), copy(etcd_reader, writer))
    elif offset != "none":
        date = email.utils.formatdate(time.time() + int(offset), usegmt=True)
        writer.write(f"HTTP/1.0 200 OK\r\nDate: {date}\r\n\r\n".encode())
    writer.close()


async def main():
    server = await asyncio.start_server(serve, "127.0.0.1", int(listen_port))
    await server.serve_forever()


asyncio.run(main())
