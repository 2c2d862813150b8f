"""A StatefulSet or Deployment under load: applies a change, waits until it is complete, and checks the outcome."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from checks import ask_redis, membership_problem
from clients import Clients
from container import Container
from control_plane import ControlPlane
from endpoints import Endpoints
from kubelet import Kubelet
from network import with_port
from support import TIMEOUT_S, Json, request, require, run, wait_until


@dataclass
class Cluster:
    control_plane: ControlPlane
    kubelet: Kubelet
    endpoints: Endpoints


@dataclass
class Manifests:
    folder: str
    kind: str
    # The name of the workload, its label and its HTTP Service.
    name: str
    # The paths for one key, with {} in its place.
    read_path: str
    write_path: str
    # The folder of the overlay for Sentinel clients. Clients then write through the Redis port.
    overlay: str | None = None
    # The number of ready Pods with which a new installation accepts writes.
    pods_to_serve: int = 1


class Workload:
    def __init__(self, cluster: Cluster, manifests: Manifests, deploy: Path) -> None:
        self.cluster, self.manifests = cluster, manifests
        self.kubectl = cluster.control_plane.kubectl
        self.folder, self.secrets = (
            deploy / (manifests.overlay or manifests.folder),
            deploy / manifests.folder / "secrets",
        )
        self.resource = f"{manifests.kind}/{manifests.name}"
        run(deploy / "new-secrets", self.secrets.parent)
        self.token = (self.secrets / "write-token").read_text()
        self.clients = Clients(self.addresses, self._write, manifests.pods_to_serve)

    def addresses(self) -> list[str]:
        return [with_port(ip, port) for ip, port in self.cluster.endpoints.ready(self.manifests.name)]

    def pods(self) -> dict[str, Json]:
        pods = self.cluster.kubelet.pods.all()
        label = "app.kubernetes.io/name"
        return {pod["metadata"]["name"]: pod for pod in pods if pod["metadata"]["labels"][label] == self.manifests.name}

    def container(self, name: str) -> Container:
        return self.cluster.kubelet.workers[self.pods()[name]["metadata"]["uid"]].container

    def wait_for_pods(self, replicas: int) -> None:
        """Waits only for Kubernetes, as an operator would."""
        self.kubectl("rollout", "status", self.resource, f"--timeout={TIMEOUT_S}s")

        def problem() -> str | None:
            pods, ready = len(self.pods()), len(self.addresses())
            return None if pods == ready == replicas else f"{pods} Pods, {ready} ready, {replicas} expected"

        wait_until(problem)

    @contextmanager
    def step(self, title: str, replicas: int = 3, disruptive: bool = False) -> Iterator[None]:
        """Only a disruptive step may cause client errors and container failures. No step may lose a write."""
        clients, incidents = self.clients, self.cluster.kubelet.incidents
        started, writes = time.monotonic(), len(clients.acknowledged)
        yield
        self.wait_for_pods(replicas)
        wait_until(self._membership_problem)
        # Shows that writes still succeed, and outlasts the clients' outdated endpoints.
        target = len(clients.acknowledged) + 40
        wait_until(lambda: None if len(clients.acknowledged) >= target else f"writes fail: {clients.errors[-3:]}")
        seconds, writes = time.monotonic() - started, len(clients.acknowledged) - writes
        problems = [*incidents, *clients.errors]
        summary = f"{seconds:.0f} s, {writes} writes acknowledged, {len(clients.errors)} failed"
        incidents.clear()
        clients.errors.clear()
        keys = self.require_all_keys()
        print(f"{self.manifests.kind}: {title}: {summary}, none of {keys} lost", *problems[:8], sep="\n    ")
        require(disruptive or not problems, f"{title} must not cause errors")

    def require_all_keys(self) -> int:
        """Every Pod must have every acknowledged write. Returns their number."""
        keys, addresses = list(self.clients.acknowledged), self.addresses()
        require(keys and len(addresses) == len(self.pods()), "a Pod is not ready, or nothing was written")
        for address in addresses:
            self._require_keys(address, keys)
        return len(keys)

    def _write(self, address: str, key: str) -> tuple[int, str]:
        if self.manifests.overlay:
            reply = ask_redis(address.rpartition(":")[0].strip("[]"), 6379, self.token, f'SET {key} "value of {key}"')
            return 200 if reply == "+OK" else 0, reply
        return request(address, self.manifests.write_path.format(key), "PUT", f"value of {key}", self.token)

    def _membership_problem(self) -> str | None:
        problems = (membership_problem(address, self.token, list(self.pods())) for address in self.addresses())
        return next(filter(None, problems), None)

    def _require_keys(self, address: str, keys: list[str]) -> None:
        missing = list(keys)

        def is_missing(key: str) -> bool:
            return request(address, self.manifests.read_path.format(key), token=self.token) != (200, f"value of {key}")

        def problem() -> str | None:
            missing[:] = filter(is_missing, missing)
            return f"{address} is missing {len(missing)} acknowledged writes: {missing[:8]}" if missing else None

        wait_until(problem)
