"""Stands in for CoreDNS: serves A or AAAA records, and caches both answers and missing names."""

import random
import socket
import struct
import threading
import time
from collections.abc import Callable

from network import GATEWAY, IS_IPV6

HEADER_BYTES = 12
FAMILY, RECORD_TYPE, ADDRESS_BYTES = (socket.AF_INET6, 28, 16) if IS_IPV6 else (socket.AF_INET, 1, 4)
ANSWER, NO_SUCH_NAME = 0x8580, 0x8583
POINTER_TO_QUESTION = 0xC000 | HEADER_BYTES


class Dns:
    def __init__(self, cache_s: int) -> None:
        self.lookup: Callable[[str], list[str]] = lambda _: []
        self._cache_s = cache_s
        self._cache: dict[str, tuple[float, list[str]]] = {}
        self._socket = socket.socket(FAMILY, socket.SOCK_DGRAM)
        self._socket.bind((GATEWAY, 53))
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        while True:
            query, client = self._socket.recvfrom(512)
            self._socket.sendto(self._answer(query), client)

    def _answer(self, query: bytes) -> bytes:
        labels, at = [], HEADER_BYTES
        while length := query[at]:
            labels.append(query[at + 1 : at + 1 + length].decode().lower())
            at += 1 + length
        addresses = self._resolve(".".join(labels))
        (kind,) = struct.unpack_from("!H", query, at + 1)
        records = [
            struct.pack("!HHHIH", POINTER_TO_QUESTION, RECORD_TYPE, 1, self._cache_s, ADDRESS_BYTES)
            + socket.inet_pton(FAMILY, address)
            for address in random.sample(addresses, len(addresses))
            if kind == RECORD_TYPE
        ]
        header = query[:2] + struct.pack("!5H", ANSWER if addresses else NO_SUCH_NAME, 1, len(records), 0, 0)
        return header + query[HEADER_BYTES : at + 5] + b"".join(records)

    def _resolve(self, name: str) -> list[str]:
        if name not in self._cache or self._cache[name][0] <= time.monotonic():
            self._cache[name] = time.monotonic() + self._cache_s, self.lookup(name)
        return self._cache[name][1]
