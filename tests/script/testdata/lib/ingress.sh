# free_port prints a port below those that the kernel hands out, on which nothing listens.
free_port() {
	python3 - <<'END'
import random, socket
while True:
    try:
        port = random.randrange(2000, 9000)  # below those of local clusters
        socket.create_server(("127.0.0.1", port)).close()
        break
    except OSError: pass
print(port)
END
}
# web NAME INGRESS [LINE...] prints the spec of a service that answers with its name.
web() {
	local server='busybox httpd -f -p $DC_ADDRESS:$PORT_HTTP'
	printf '%s\n' "name: $1" 'type: service' 'ports: {http: 0}' "ingress: $2" 'health: {tcp: http, interval: 200ms}' \
		"command: echo $1 > index.html; mkdir api; echo $1 > api/index.html; exec ${SERVER:-$server}" \
		"${@:3}"
}
submit() { dcctl job run --wait - > submit.log 2>&1 || { cat submit.log; false; }; }
# get URL [OPTION...] asks the ingress, at the ports $http and $https.
get() {
	curl -sS -m 60 --noproxy '*' --connect-to :80:127.0.0.1:$http --connect-to :443:127.0.0.1:$https "$@"
}
# all_answer TEXT URL [OPTION...] asks often enough to meet every node, since they share their ports.
all_answer() { for _ in {1..20}; do [ "$(get "${@:2}")" = "$1" ] || return; done; }
