"""What an operator's pod serves: an admission webhook, a conversion webhook, an API of crates, and metrics for autoscalers."""

import base64
import json
import ssl
import threading
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

from kubernetes import client, config

config.load_incluster_config()
TRUST = client.CoreV1Api().read_namespaced_config_map("extension-apiserver-authentication", "kube-system").data
RESOURCES = {
    "cargo.example.com": {"name": "crates", "singularName": "crate", "kind": "Crate", "categories": ["all"],
                          "verbs": ["create", "delete", "get", "list", "watch"]},
    "custom.metrics.k8s.io": {"name": "pods/load", "kind": "MetricValueList", "verbs": ["get"]},
    "external.metrics.k8s.io": {"name": "queue", "kind": "ExternalMetricValueList", "verbs": ["get"]},
}
# Crates by namespace and name. A resourceVersion is a number of events.
crates, events, changed = {}, [], threading.Condition()


def admit(request):
    if request["object"]["spec"]["metres"] > 100:
        return {"allowed": False, "status": {"message": "too long for this harbour"}}
    patch = json.dumps([{"op": "add", "path": "/metadata/labels", "value": {"admitted": "yes"}}])
    return {"allowed": True, "patchType": "JSONPatch", "patch": base64.b64encode(patch.encode()).decode()}


def convert(request):
    for ship in request["objects"]:
        spec = ship["spec"]
        ship["spec"] = {"metres": spec["feet"] // 3} if "feet" in spec else {"feet": spec["metres"] * 3}
        ship["apiVersion"] = request["desiredAPIVersion"]
    return {"result": {"status": "Success"}, "convertedObjects": request["objects"]}


def record(change, crate):
    crate = {**crate, "metadata": {**crate["metadata"], "resourceVersion": str(len(events) + 1)}}
    events.append({"type": change, "object": crate})
    changed.notify_all()
    return crate


def refusal(code, reason):
    return code, {"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code, "reason": reason, "message": reason}


def serve_crates(method, namespace, name, body):
    if method == "POST":
        body["metadata"].update(namespace=namespace, uid=str(uuid.uuid4()))
        crates[namespace, body["metadata"]["name"]] = made = record("ADDED", body)
        return 201, made
    if not name:
        items = [crate for (home, _), crate in crates.items() if namespace in ("", home)]
        return 200, {"kind": "CrateList", "apiVersion": "cargo.example.com/v1", "items": items,
                     "metadata": {"resourceVersion": str(len(events))}}
    if (namespace, name) not in crates:
        return refusal(404, "NotFound")
    return 200, record("DELETED", crates.pop((namespace, name))) if method == "DELETE" else crates[namespace, name]


def metrics(namespace, path, query):
    if path == ["pods", "*", "load"] and query.get("metricLabelSelector") == "side=port":
        pods = client.CoreV1Api().list_namespaced_pod(namespace, label_selector=query["labelSelector"]).items
        return [{"describedObject": {"name": pod.metadata.name}, "value": "500m"} for pod in pods]
    if path == ["deployments.apps", "crane", "load"]:
        return [{"value": "7"}]
    if (path, query) == (["queue"], {"labelSelector": "pier=empty"}):
        return [{"value": "0"}]
    return [{"value": "15"}, {"value": "5"}] if (path, query) == (["queue"], {"labelSelector": "pier=1"}) else []


class Handler(BaseHTTPRequestHandler):
    def answer(self):
        body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "null")
        url = urlsplit(self.path)
        path, query = url.path.strip("/").split("/"), dict(parse_qsl(url.query))
        if webhook := {"/admit": admit, "/convert": convert}.get(url.path):
            request = body.pop("request")
            return self.send(200, {**body, "response": {"uid": request["uid"], **webhook(request)}})
        subject = dict(part[0] for part in (self.connection.getpeercert() or {}).get("subject", []))
        if subject.get("commonName") not in json.loads(TRUST["requestheader-allowed-names"]) or not self.headers["X-Remote-User"]:
            return self.send(*refusal(401, "Unauthorized"))
        if path[0] != "apis":
            return self.send(*refusal(404, "NotFound"))
        _, group, version, *path = path
        if not path:
            return self.send(200, {"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": f"{group}/{version}",
                                   "resources": [{"namespaced": True, **RESOURCES[group]}]})
        namespace, path = (path[1], path[2:]) if path[0] == "namespaces" else ("", path)
        if group != "cargo.example.com":
            return self.send(200, {"items": metrics(namespace, path, query)})
        if "watch" in query:
            return self.watch(int(query.get("resourceVersion", 0)))
        with changed:
            return self.send(*serve_crates(self.command, namespace, "".join(path[1:]), body))

    do_GET = do_POST = do_DELETE = answer

    def watch(self, sent):
        self.send(200, None)
        while True:
            with changed:
                changed.wait_for(lambda: len(events) > sent)
            self.wfile.write(json.dumps(events[sent]).encode() + b"\n")
            sent += 1

    def send(self, code, document):
        body = json.dumps(document).encode() if document else b""
        self.send_response(code)
        self.send_header("Content-Type", "application/json")
        if body:
            self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cadata=TRUST["requestheader-client-ca-file"])
tls.verify_mode = ssl.CERT_OPTIONAL
tls.load_cert_chain("/own/tls.pem")
ThreadingHTTPServer.request_queue_size = 128
server = ThreadingHTTPServer(("", 8443), Handler)
server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
server.serve_forever()
