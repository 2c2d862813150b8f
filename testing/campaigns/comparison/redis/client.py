"""A minimal blocking client for the Redis protocol."""

import socket
from typing import Any

TIMEOUT_S = 120


class Failure(Exception):
    """A measurement cannot continue."""


class ErrorReply(Failure):
    """The server replied with an error."""


def encode(*words: str | bytes) -> bytes:
    encoded = (word.encode() if isinstance(word, str) else word for word in words)
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in encoded)


class Client:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.reader.close()
        self.socket.close()

    def call(self, *words: str) -> Any:
        self.socket.sendall(encode(*words))
        return self.read_reply()

    def read_reply(self) -> Any:
        line = self.reader.readline()
        kind, rest = line[:1], line[1:-2]
        if kind == b"$":
            return None if rest == b"-1" else self.reader.read(int(rest) + 2)[:-2]
        if kind == b"*":
            return [self.read_reply() for _ in range(int(rest))]
        if kind == b":":
            return int(rest)
        if kind == b"+":
            return rest
        if kind == b"-":
            raise ErrorReply(rest.decode(errors="replace"))
        raise Failure(f"unexpected reply {line!r}" if line else "the server closed the connection")
