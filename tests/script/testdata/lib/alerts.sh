# Functions for the scripts clusters/alerts*. Nodes sample every second.
. recover.sh
export DCD_METRICS_INTERVAL=1s
# hook serves webhooks at $HOOK. It adds a line `PATH STATUS NAME SUBJECT` to the file heard for each alert, and fails
# while the file broken exists.
hook() {
	: > heard
	python3 - > port 2> hook.log <<'END' &
import http.server, json, os

class Hook(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        broken = os.path.exists("broken")
        with open("refused" if broken else "heard", "a") as heard, open("bodies", "ab") as bodies:
            bodies.write(body.strip() + b"\n")
            for a in json.loads(body)["alerts"]:
                print(self.path, a["status"], a["labels"]["alertname"], a["labels"].get("subject", "-"), file=heard)
        self.send_response(503 if broken else 200)
        self.end_headers()

server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Hook)
print(server.server_port, flush=True)
server.serve_forever()
END
	servers="$servers $!"
	trap 'kill $servers; dcctl --dir $C local down > /dev/null 2>&1' EXIT
	eventually test -s port
	HOOK=http://127.0.0.1:$(cat port)
}
# last PATH NAME [SUBJECT] prints the last status that the hook has heard, and heard waits for one.
last() { awk -v p="$1" -v n="$2" -v s="${3:--}" '$1 == p && $3 == n && $4 == s { l = $2 } END { print l }' heard; }
is() { [ "$(last "${@:2}")" = "$1" ]; }
heard() { eventually is "$@"; }
# rule NAME EXPRESSION prints a rule file.
rule() { printf 'groups:\n- name: g\n  rules:\n  - alert: %s\n    expr: %s\n' "$1" "$2"; }
