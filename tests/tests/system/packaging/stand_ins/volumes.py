"""A storage driver, and the kubelet's part in volumes. Each volume is a folder in `volumes/`."""

from __future__ import annotations

import os
from base64 import b64decode
from pathlib import Path

from api_server import CERTIFICATE, Object, call


def provision(claim: Object) -> None:
    """Creates a volume, which the real controller then binds to the claim."""
    reference = {key: claim["metadata"][key] for key in ("name", "namespace", "uid")}
    spec = {
        "claimRef": reference,
        "accessModes": claim["spec"]["accessModes"],
        "capacity": claim["spec"]["resources"]["requests"],
        "hostPath": {"path": str(Path("volumes", reference["uid"]).resolve())},
    }
    call("POST", "persistentvolumes", {"metadata": {"name": reference["uid"]}, "spec": spec})


def prepare(pod: Object, volume: Object) -> Path:
    """Returns the volume's folder. Raises OutdatedError while its Secret is missing."""
    namespace = f"namespaces/{pod['metadata']['namespace']}"
    group = pod["spec"]["securityContext"].get("fsGroup", 0)
    if source := volume.get("persistentVolumeClaim"):
        claim = call("GET", f"{namespace}/persistentvolumeclaims/{source['claimName']}")
        folder = Path("volumes", claim["metadata"]["uid"])
        (folder / "lost+found").mkdir(parents=True, exist_ok=True)
        os.chown(folder, 0, group)
        folder.chmod(0o2770)
        return folder

    folder = Path("volumes", f"{pod['metadata']['uid']}-{volume['name']}")
    folder.mkdir(parents=True, exist_ok=True)
    if "emptyDir" in volume:
        folder.chmod(0o777)
        return folder
    if secret := volume.get("secret"):
        mode = secret["defaultMode"]
        sources = [{"secret": {**secret, "name": secret["secretName"]}}]
    else:
        mode = volume["projected"]["defaultMode"]
        sources = volume["projected"]["sources"]
    for source in sources:
        for name, content in files_of(source, pod, namespace).items():
            (folder / name).write_bytes(content)
            os.chown(folder / name, 0, group)
            (folder / name).chmod(mode)
    return folder


def files_of(source: Object, pod: Object, namespace: str) -> dict[str, bytes]:
    """Returns the files of a Secret, or of one of a service account volume's three sources."""
    if secret := source.get("secret"):
        data = call("GET", f"{namespace}/secrets/{secret['name']}")["data"]
        items = secret.get("items", [{"key": key, "path": key} for key in data])
        return {item["path"]: b64decode(data[item["key"]]) for item in items}
    if "serviceAccountToken" in source:
        account = f"{namespace}/serviceaccounts/{pod['spec']['serviceAccountName']}"
        return {"token": call("POST", f"{account}/token", {"spec": {}})["status"]["token"].encode()}
    if "configMap" in source:
        return {"ca.crt": CERTIFICATE.read_bytes()}
    return {"namespace": pod["metadata"]["namespace"].encode()}
