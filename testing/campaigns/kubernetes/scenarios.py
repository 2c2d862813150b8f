"""What an operator does to the StatefulSet and to the Deployment."""

import signal
import time
from dataclasses import replace
from pathlib import Path

from checks import require_confined, require_one_primary, require_redis, require_tokens
from pod_spec import PREFIX
from support import require, wait_until
from workload import Cluster, Manifests, Workload

STATEFULSET = Manifests(
    "statefulset", "statefulset", "rumormill", "/keys/{}", "/keys/{}?members=majority", pods_to_serve=2
)
DEPLOYMENT = Manifests("embedded", "deployment", "notes", "/notes/{}", "/notes/{}")
# Lets a deletion by the controller reach the list of Pods.
WATCH_DELAY_S = 3


def statefulset(cluster: Cluster, deploy: Path, has_primary: bool) -> None:
    manifests = replace(STATEFULSET, overlay="redis-primary") if has_primary else STATEFULSET
    workload = Workload(cluster, manifests, deploy)
    _install(workload)
    require_tokens(workload.addresses()[0])
    require_redis(*cluster.endpoints.ready("rumormill-redis")[0], workload.token)
    require_one_primary([ip for ip, _ in cluster.endpoints.ready("rumormill")], workload.token)
    _operate(workload)
    with workload.step("rollout restart while a Pod is down", disruptive=True):
        _roll_out_while_down(workload)
    with workload.step("scale to 5 with the volumes of evicted members", replicas=5):
        workload.kubectl("scale", workload.resource, "--replicas=5")
    with workload.step("replace a volume", replicas=5):
        workload.kubectl("delete", "pvc", "data-rumormill-0", "--wait=false")
        _replace(workload, "rumormill-0")
    with workload.step("scale to 3, and rotate the secret"):
        _rotate_secret(workload)
    with workload.step("delete all Pods", disruptive=True):
        _replace(workload, *workload.pods())
    _restore_backup(workload)
    _uninstall(workload)


def deployment(cluster: Cluster, deploy: Path) -> None:
    workload = Workload(cluster, DEPLOYMENT, deploy)
    _install(workload)
    _operate(workload)
    _uninstall(workload)


def _install(workload: Workload) -> None:
    with workload.step("first start"):
        workload.kubectl("apply", "--validate=strict", "-k", workload.folder)
    pods = workload.pods()
    for name in pods:
        require_confined(workload.container(name))
    require(len({pod["spec"]["nodeName"] for pod in pods.values()}) == len(pods), "two Pods share a machine")


def _operate(workload: Workload) -> None:
    kubectl, resource = workload.kubectl, workload.resource
    with workload.step("rollout restart"):
        kubectl("rollout", "restart", resource)
    with workload.step("scale to 5", replicas=5):
        kubectl("scale", resource, "--replicas=5")
    with workload.step("scale to 3, then rollout restart"):
        kubectl("scale", resource, "--replicas=3")
        workload.wait_for_pods(3)
        kubectl("rollout", "restart", resource)
    with workload.step("evict two Pods, of which the budget allows one"):
        _evict_two(workload)
    with workload.step("force-delete a Pod", disruptive=True):
        _replace(workload, min(workload.pods()), force=True)


def _evict_two(workload: Workload) -> None:
    first, second, _ = sorted(workload.pods())
    uid = workload.pods()[first]["metadata"]["uid"]
    for name, expected in [(first, 201), (second, 429)]:
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        reply = workload.cluster.control_plane.api.call("POST", f"{PREFIX}/pods/{name}/eviction", eviction, (429,))
        require(reply["code"] == expected, f"the eviction of {name} returned {reply}")
    _wait_until_stopped(workload, [uid])


def _roll_out_while_down(workload: Workload) -> None:
    """Suspends the first Pod, which a rollout would reach last. The others must keep running."""
    uids = {pod["metadata"]["uid"] for pod in workload.pods().values()}
    container = workload.container("rumormill-0")
    container.send(signal.SIGSTOP)
    wait_until(lambda: None if len(workload.addresses()) == len(uids) - 1 else "the suspended Pod is still ready")
    workload.kubectl("rollout", "restart", workload.resource)

    def is_observed() -> bool:
        fields = "--output=jsonpath={.metadata.generation} {.status.observedGeneration}"
        return len(set(workload.kubectl("get", workload.resource, fields).split())) == 1

    wait_until(lambda: None if is_observed() else "the controller has not seen the rollout")
    time.sleep(WATCH_DELAY_S)
    pods = [pod["metadata"] for pod in workload.pods().values()]
    running = {pod["uid"] for pod in pods if "deletionTimestamp" not in pod}
    require(running == uids, "the rollout stopped a second Pod")
    container.send(signal.SIGCONT)


def _replace(workload: Workload, *names: str, force: bool = False) -> None:
    uids = [workload.pods()[name]["metadata"]["uid"] for name in names]
    # kubectl can wait forever if a StatefulSet recreates a Pod under the same name first.
    workload.kubectl("delete", "pod", "--wait=false", *names, *(["--force", "--grace-period=0"] if force else []))
    _wait_until_stopped(workload, uids)


def _wait_until_stopped(workload: Workload, uids: list[str]) -> None:
    workers = [workload.cluster.kubelet.workers[uid] for uid in uids]
    wait_until(lambda: next((f"{worker.name} is still running" for worker in workers if worker.is_alive()), None))


def _rotate_secret(workload: Workload) -> None:
    file = workload.secrets / "secret"
    old, new = file.read_text(), workload.container("rumormill-0").execute(["rumormill-net", "new-secret"])
    for secrets in [old + new, new + old, new]:
        file.write_text(secrets)
        # This also restores the manifest's number of replicas.
        workload.kubectl("apply", "-k", workload.folder)
        workload.wait_for_pods(3)


def _restore_backup(workload: Workload) -> None:
    """Destroys the cluster and its volumes, so that only the backup has the acknowledged writes."""
    workload.clients.stop()
    workload.require_all_keys()
    backup = workload.container("rumormill-0").execute(["rumormill-net", "ctl", "export"])
    _uninstall(workload)
    workload.kubectl("apply", "-k", workload.folder)
    workload.wait_for_pods(3)
    container = workload.container("rumormill-0")
    count = container.execute(["rumormill-net", "ctl", "keys", "--count"]).strip()
    require(count == "0", f"the new cluster already has {count} keys")
    container.execute(["rumormill-net", "ctl", "import"], stdin=backup)
    print(f"statefulset: export, reinstall, import: none of {workload.require_all_keys()} lost")


def _uninstall(workload: Workload) -> None:
    workload.clients.stop()
    workload.kubectl("delete", "-k", workload.folder)
    wait_until(lambda: f"{list(workload.pods())} still exist" if workload.pods() else None)
    workload.kubectl("delete", "pvc", f"--selector=app.kubernetes.io/name={workload.manifests.name}")
    workload.cluster.kubelet.incidents.clear()
