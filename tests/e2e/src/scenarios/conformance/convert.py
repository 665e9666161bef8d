"""A conversion webhook: v1 has `place: "PIER:BERTH"` where v2 has the two fields."""

import json
import ssl
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request = review.pop("request")
        for mooring in request["objects"]:
            mooring["apiVersion"] = request["desiredAPIVersion"]
            if mooring["apiVersion"].endswith("/v1"):
                mooring["place"] = f"{mooring.pop('pier', '')}:{mooring.pop('berth', '')}"
            else:
                mooring["pier"], mooring["berth"] = mooring.pop("place").split(":")
        review["response"] = {"uid": request["uid"], "result": {"status": "Success"}, "convertedObjects": request["objects"]}
        body = json.dumps(review).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
tls.load_cert_chain("/own/tls.pem")
ThreadingHTTPServer.request_queue_size = 128
server = ThreadingHTTPServer(("", 9444), Handler)
server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
server.serve_forever()
