"""Answers each line over TCP, and each datagram, with its node and the address of the client."""
import os
import socket
import sys
import threading

family = socket.AF_INET if sys.argv[2] == "4" else socket.AF_INET6
port = int(sys.argv[1])


def answer(client):
    return f"{os.environ['DC_NODE']} {client[0].removeprefix('::ffff:')}\n".encode()


def serve(connection, client):
    with connection:
        try:
            for _ in connection.makefile():
                connection.sendall(answer(client))
        except OSError:
            pass


def serve_datagrams():
    datagrams = socket.socket(family, socket.SOCK_DGRAM)
    datagrams.bind(("", port))
    if family == socket.AF_INET6:  # the answer must come from the address that was asked
        datagrams.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
    while True:
        _, arrival, _, client = datagrams.recvmsg(100, 100)
        datagrams.sendmsg([answer(client)], arrival, 0, client)


threading.Thread(target=serve_datagrams, daemon=True).start()
listener = socket.create_server(("", port), family=family, dualstack_ipv6=family == socket.AF_INET6)
while True:
    threading.Thread(target=serve, args=listener.accept(), daemon=True).start()
