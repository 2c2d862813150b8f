"""A minimal blocking client for RESP2 and RESP3."""

import socket
from collections.abc import Sequence
from typing import Any, NamedTuple, Self

TIMEOUT_S = 120

Word = str | bytes | int
Command = Sequence[Word]


class ErrorReply(Exception):
    """The server has replied with an error."""


class Reply(NamedTuple):
    # The type byte of the protocol.
    kind: str
    # Bytes, or a list of replies.
    content: Any

    def value(self) -> Any:
        """Converts a reply of RESP2 to bytes, an integer, None or a list. Raises `ErrorReply` if it has an error."""
        match self:
            case "-", text:
                raise ErrorReply(text.decode(errors="replace"))
            case ":", number:
                return int(number)
            case _, list(elements):
                return [element.value() for element in elements]
        return self.content


def to_bytes(word: Word) -> bytes:
    return word if isinstance(word, bytes) else str(word).encode()


def encode(*words: Word) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in map(to_bytes, words))


class Client:
    """One connection on loopback. A read raises `ConnectionError` once the server has closed it."""

    def __init__(self, port: int, timeout_s: float = TIMEOUT_S) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.reader.close()
        self.socket.close()

    def send(self, *commands: Command) -> None:
        self.socket.sendall(b"".join(encode(*command) for command in commands))

    def read(self) -> Reply:
        """Returns the next reply or message. The content of a null of RESP2 is None."""
        line = self.reader.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("the server closed the connection")

        kind, text = chr(line[0]), line[1:-2]
        if kind in "$*" and text == b"-1":
            return Reply(kind, None)
        if kind in "$=":
            return Reply(kind, self.reader.read(int(text) + 2)[:-2])
        if kind in "*~%>":
            return Reply(kind, [self.read() for _ in range(int(text) * (2 if kind == "%" else 1))])
        return Reply(kind, text)

    def pipeline(self, commands: Sequence[Command]) -> list[Reply]:
        """Returns the replies with their types, including errors."""
        self.send(*commands)
        return [self.read() for _ in commands]

    def call_all(self, commands: Sequence[Command]) -> list[Any]:
        """Pipelines the commands, and returns the values of their replies. The first error is raised immediately."""
        self.send(*commands)
        return [self.read().value() for _ in commands]

    def call(self, *words: Word) -> Any:
        return self.call_all([words])[0]
