"""Converts Widgets between v1, which has spec.size, and v2, which has spec.length. Admits only positive sizes."""

import json
import signal
import ssl
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

Json = dict[str, Any]

FIELDS = {"example.test/v1": "size", "example.test/v2": "length"}


def convert(request: Json) -> Json:
    version = request["desiredAPIVersion"]
    for widget in request["objects"]:
        # Field managers also have parts of objects converted.
        if FIELDS[widget["apiVersion"]] in widget.get("spec", {}):
            widget["spec"] = {FIELDS[version]: widget["spec"][FIELDS[widget["apiVersion"]]]}
        widget["apiVersion"] = version
    return {"result": {"status": "Success"}, "convertedObjects": request["objects"]}


def validate(request: Json) -> Json:
    return {"allowed": request["object"]["spec"]["size"] > 0, "status": {"message": "the size must be positive"}}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request = review.pop("request")
        response = convert(request) if review["kind"] == "ConversionReview" else validate(request)
        body = json.dumps({**review, "response": {"uid": request["uid"], **response}}).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class Server(ThreadingHTTPServer):
    def server_bind(self) -> None:
        # The base class would ask DNS for its own name, and the old cluster's DNS is a stand-in.
        self.socket.bind(self.server_address)


signal.signal(signal.SIGTERM, lambda *_: sys.exit())
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("webhook.crt", "webhook.key")
server = Server(("", 8443), Handler)
server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
server.serve_forever()
