"""A web server that sends pages whose lengths change. Options: nginx or lighttpd; then data or kv.

A step rewrites two pages of its writer, one longer and one shorter, and the first program then asks its server for all
pages. A page that has just changed may be stale or cut, as on a local filesystem, but must become right. The reader is
a second server. The second writer and the check have none.
"""
import socket, tempfile
from protocol import *

CACHE_SECONDS = 4  # both servers call stat again after one or two, and must then serve the new length
FIXED = b"This page never changes.\n" * 400
NGINX = """user root; daemon off; master_process off; pid {tmp}/pid; events {{}}
http {{ access_log off; sendfile on; open_file_cache max=100 inactive=60s; open_file_cache_valid 1s;
  client_body_temp_path {tmp}; proxy_temp_path {tmp}; fastcgi_temp_path {tmp}; uwsgi_temp_path {tmp};
  scgi_temp_path {tmp}; server {{ listen unix:{tmp}/socket; root {root}; }} }}
"""
LIGHTTPD = """server.document-root = "{root}"
server.bind = "{tmp}/socket"
server.network-backend = "sendfile"
server.stat-cache-engine = "simple"
server.upload-dirs = ("{tmp}")
"""


def page(kind, n):
    """Pages are above 32 KiB, below which lighttpd reads them instead."""
    return b"%06d\n" % n * (5000 + n if kind == "grows" else 9000 - n)


class Web(Driver):
    tree = options[1]
    pause = 0.1
    reads_often = False

    def __init__(self):
        if creates:
            self.store("fixed", FIXED)
            self.store_pages("a", 0)
            self.store_pages("b", 0)
        self.server = None
        if role not in ("writer", "check"):
            self.start()

    def start(self):
        self.tmp = tempfile.mkdtemp()
        config = self.tmp + "/config"
        text, command = {
            "nginx": (NGINX, ["nginx", "-e", self.tmp + "/log", "-c", config]),
            "lighttpd": (LIGHTTPD, ["lighttpd", "-D", "-f", config]),
        }[options[0]]
        with open(config, "w") as file:
            file.write(text.format(tmp=self.tmp, root=os.getcwd()))
        self.server = subprocess.Popen(command, stdin=subprocess.DEVNULL)
        while True:
            try:
                return self.get("fixed")
            except (FileNotFoundError, ConnectionRefusedError):
                assert self.server.poll() is None, "the server has not started"
            time.sleep(0.02)

    def store(self, name, content):
        with open(name, "wb") as file:
            file.write(content)

    def store_pages(self, who, n):
        for kind in "grows", "shrinks":
            self.store(f"{who}-{kind}", page(kind, n))

    def get(self, name):
        if not self.server:
            with open(name, "rb") as file:
                return file.read()
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(self.tmp + "/socket")
            client.sendall(b"GET /%s HTTP/1.0\r\n\r\n" % name.encode())
            return client.makefile("rb").read().partition(b"\r\n\r\n")[2]

    def write(self, n):
        self.store_pages(me, n)
        if self.server:
            for name in "a-grows", "a-shrinks", "b-grows", "b-shrinks":
                self.get(name)
            expect(self.get("fixed") == FIXED, "a page that never changes is wrong")

    def verify(self, a, b):
        expect(self.get("fixed") == FIXED, "a page that never changes is wrong")
        if role in ("reader", "writer"):  # the first program still rewrites its pages, so a cache may never be right
            self.get("a-grows")
            self.get("a-shrinks")
        else:
            eventually(lambda: self.expect_pages("a", a), CACHE_SECONDS)
        eventually(lambda: self.expect_pages("b", b), CACHE_SECONDS)

    def expect_pages(self, who, n):
        for kind in "grows", "shrinks":
            got, want = self.get(f"{who}-{kind}"), page(kind, n)
            expect(got == want, f"{who}-{kind} stays {got[:6]} with {len(got)} bytes, not {want[:6]} with {len(want)}")

    def close(self):
        if self.server:
            self.server.terminate()
            self.server.wait()


serve(Web)
