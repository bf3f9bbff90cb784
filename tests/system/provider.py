"""A front for SeaweedFS that adds the rules of a provider's service: TLS, virtual hosts, refusals and slow links."""

import contextlib
import http.client
import http.server
import threading
import time

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from harness import TIMEOUT_SECONDS
from seaweed import ACCESS_KEY, SECRET


class Handler(http.server.BaseHTTPRequestHandler):
    def forward(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.seconds = 0
        if refusal := self.server.rule(self):
            status, code = refusal
            # Amazon S3 repeats parts of a refused request too.
            token = self.headers.get("x-amz-security-token")
            data = f"<Error><Code>{code}</Code><Message>Refused.</Message><Token-0>{token}</Token-0></Error>".encode()
            headers = {}
        else:
            status, headers, data = self.ask_seaweed(body)
        with contextlib.suppress(OSError):
            self.send_response_only(status)
            for name, value in {"Content-Length": len(data), **headers}.items():
                self.send_header(name, str(value))
            self.end_headers()
            for second in range(self.seconds):
                self.wfile.write(data[second : second + 1])
                time.sleep(1)
            self.wfile.write(b"" if self.command == "HEAD" else data[self.seconds :])

    def ask_seaweed(self, body):
        kept = {name: value for name, value in self.headers.items() if name.startswith(("range", "x-amz-checksum"))}
        request = AWSRequest(self.command, f"http://127.0.0.1:{self.server.upstream}{self.path}", kept, body)
        S3SigV4Auth(Credentials(ACCESS_KEY, SECRET), "s3", "us-east-1").add_auth(request)
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.server.upstream, TIMEOUT_SECONDS)) as it:
            it.request(self.command, self.path, body, dict(request.headers))
            reply = it.getresponse()
            headers = {name: value for name, value in reply.getheaders() if name != "Transfer-Encoding"}
            return reply.status, headers, reply.read()

    do_GET = do_HEAD = do_PUT = do_DELETE = forward


class Provider(http.server.ThreadingHTTPServer):
    """`rule` gets each request, and returns a status and an error code to refuse it.

    It may also change the request's `path`, or set the `seconds` over which the reply is spread.
    """

    request_queue_size = 64

    def __init__(self, seaweed, rule, tls=None):
        super().__init__(("127.0.0.1", 0), Handler)
        self.upstream, self.rule = seaweed.port, rule
        self.endpoint = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()
