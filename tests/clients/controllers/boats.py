"""The controller of boats, by kopf: each boat owns a ConfigMap with its color, and says so in its status."""

import kopf
from kubernetes import client, config

BOATS = ("kopf.example.com", "v1", "boats")
config.load_incluster_config()


@kopf.on.create(*BOATS)
@kopf.on.update(*BOATS)
def paint(name, namespace, spec, patch, **_):
    child = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"color": spec["color"]}}
    kopf.adopt(child)
    client.CoreV1Api().patch_namespaced_config_map(
        name, namespace, child, field_manager="boats", force=True, _content_type="application/apply-patch+yaml")
    patch.status["color"] = spec["color"]


@kopf.on.delete(*BOATS)
def scrap(name, **_):
    print("scrapped", name, flush=True)
