"""What DNS and clients learn from the EndpointSlices that the real controller maintains."""

from api import Api, Watch
from control_plane import NAMESPACE

SEARCH_DOMAINS = [f"{NAMESPACE}.svc.cluster.local", "svc.cluster.local", "cluster.local"]


class Endpoints:
    def __init__(self, api: Api) -> None:
        self._slices = Watch(api, f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices")

    def ready(self, service: str) -> list[tuple[str, int]]:
        """The addresses and ports to which a Service sends new connections. Of several ports, the lowest."""
        return [
            (endpoint["addresses"][0], min(it["port"] for it in found["ports"]))
            for found in self._slices.all()
            if found["metadata"]["labels"]["kubernetes.io/service-name"] == service
            for endpoint in found["endpoints"] or []
            if endpoint["conditions"]["ready"]
        ]

    def lookup(self, name: str) -> list[str]:
        """The addresses of a headless Service."""
        service, _, domain = name.partition(".")
        return [ip for ip, _ in self.ready(service)] if domain == SEARCH_DOMAINS[0] else []
