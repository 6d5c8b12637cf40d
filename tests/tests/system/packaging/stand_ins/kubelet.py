"""Takes the place of all kubelets, kube-proxy, cluster DNS and a storage driver."""

from __future__ import annotations

import ssl
import time
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import volumes
from api_server import CERTIFICATE, KEY, Object, OutdatedError, call, every
from containers import GATEWAY, ip, log_file, publish_names
from pod import Pod, path_of
from relay import Address, relay

KUBELET_PORT = 10250
ROUND_SECONDS = 0.5
# Each letter is one host's zone. The zones are uneven, so that pods seldom land in three zones by
# chance.
ZONES = "aaaaaabc"


def register_hosts() -> None:
    for number, zone in enumerate(ZONES):
        name = f"{zone}-{number}"
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}
        status = {
            "capacity": {"cpu": "8", "memory": "32Gi", "pods": "110"},
            "addresses": [{"type": "InternalIP", "address": GATEWAY}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": KUBELET_PORT}},
        }
        call("POST", "nodes", {"metadata": {"name": name, "labels": labels}, "status": status})
        call("PATCH", f"nodes/{name}", {"spec": {"taints": None}})


class Logs(BaseHTTPRequestHandler):
    """Answers /containerLogs/NAMESPACE/POD/CONTAINER."""

    def do_GET(self) -> None:
        *_, pod, container = self.path.partition("?")[0].split("/")
        log = log_file(f"{pod}-{container}").read_bytes()
        self.send_response(HTTPStatus.OK)
        self.send_header("Content-Length", str(len(log)))
        self.end_headers()
        self.wfile.write(log)


def serve_logs() -> None:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(CERTIFICATE, KEY)
    server = ThreadingHTTPServer((GATEWAY, KUBELET_PORT), Logs)
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    server.serve_forever()


def advance(pod: Object, started: dict[str, Pod]) -> None:
    uid = pod["metadata"]["uid"]
    is_deleted = "deletionTimestamp" in pod["metadata"]
    if uid in started:
        started[uid].advance(is_deleted)
    elif is_deleted:
        call("PATCH", f"{path_of(pod)}/status", {"status": {"phase": "Failed"}})
    else:
        started[uid] = Pod(pod)
    if is_deleted and (uid not in started or started[uid].has_ended):
        call("DELETE", path_of(pod), {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})


def route_services(backends: dict[str, list[Address]]) -> None:
    """Gives DNS names and forwarded connections only to the addresses that a Service publishes."""
    names = {}
    for service in every("namespaces/epochd/services"):
        name = service["metadata"]["name"]
        subsets = call("GET", f"namespaces/epochd/endpoints/{name}").get("subsets", [])
        pods = [pod for subset in subsets for pod in subset.get("addresses", [])]
        address = service["spec"]["clusterIP"]
        if address == "None":
            names.update({f"{pod['hostname']}.{name}.epochd.svc": pod["ip"] for pod in pods})
            continue
        names[f"{name}.epochd.svc"] = address
        (port,) = service["spec"]["ports"]
        is_new = address not in backends
        backends[address] = [(pod["ip"], port["targetPort"]) for pod in pods]
        if is_new:
            ip(f"address add {address} dev lo")
            current = partial(backends.get, address)
            Thread(target=relay, args=((address, port["port"]), current), daemon=True).start()
    publish_names(names)


def main() -> None:
    register_hosts()
    Thread(target=serve_logs, daemon=True).start()
    started: dict[str, Pod] = {}
    backends: dict[str, list[Address]] = {}
    while True:
        for claim in every("persistentvolumeclaims"):
            if "volumeName" not in claim["spec"]:
                with suppress(OutdatedError):
                    volumes.provision(claim)
        for pod in every("pods"):
            if "nodeName" in pod["spec"]:
                with suppress(OutdatedError):
                    advance(pod, started)
        with suppress(OutdatedError):
            route_services(backends)
        time.sleep(ROUND_SECONDS)


if __name__ == "__main__":
    main()
