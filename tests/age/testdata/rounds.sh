# Every script begins with this file. It runs as root in the top directory of a mount, and stops at the first failure.
# $other is the mount of another node.

set -eE -o pipefail
trap 'echo "${BASH_SOURCE[0]##*/}:$LINENO: failed: $BASH_COMMAND" >&2; head -3 "$mount/.dc/errors" >&2' ERR
cd "$mount"
. "$testdata/lives.sh"

# How many lives each kind has in a round. The kinds of one line take turns, and the lines run side by side.
lanes=(
	'file=300 large_file=10 snapshot=10 schedule=1 quota=10 trash=10 writeback=10 watch=10 lock_file=300 session=100'
	'row=400 table=15 message=300 group=100 topic=15 user=2 secret=50 registration=30 rules=3 line=100 query=5'
	'large_row=25 job=10 kept_job=10 service=1 cron=1 container=1 disk=1 local_volume=1 map=1 project=1 batch=1'
	'bucket=3 kafka=1 etcd=3 login=1 token=3 worker=1 backup=1 address=1 programs=2'
)

# round NUMBER prints the number of lives of each kind.
round() {
	local lane pid pids=() status=0
	for lane in "${lanes[@]}"; do
		run_lane "$1" $lane &
		pids+=($!)
	done
	for pid in "${pids[@]}"; do wait "$pid" || status=1; done
	return $status
}

run_lane() {
	local entry kind i
	for entry in "${@:2}"; do
		kind=${entry%=*}
		for ((i = 0; i < ${entry#*=}; i++)); do "life_of_$kind" "${kind//_/-}-$1-$i" >/dev/null; done
		echo "$i"
	done
}

# set_up makes the live data, and shortens each time for which the cluster keeps something.
set_up() {
	printf 'retention 2m\n' >log/.dc/ctl
	echo 'keep 20s' >jobs/.dc/ctl
	echo 'history-revisions 1000' >lock/.dc/ctl

	mkdir data/{live,bin,fast} kv/{live,large} topics/live topics/live/groups/reader lock/{live,members} auth/users/ada
	head -c 200K /dev/urandom >"$outside/large"
	cp "$outside/large" data/live/large
	echo 'to be or not to be' >data/live/book
	echo 'trash 10s' >data/bin/.dc/ctl
	echo 'writeback on' >data/fast/.dc/ctl
	printf 'history 20s\nversions 2\n' >kv/live/.dc/ctl
	dcctl kv index live owner json:.owner unique
	dcctl kv index live words text:.words
	printf 'retention 20s\ndedupe 20s\n' >topics/live/.dc/ctl
	echo 'ephemeral on' >lock/members/.dc/ctl
	cp -r "$outside/layout" data/image
	mkdir -p "$outside/root/bin"
	cp "$(command -v busybox)" "$outside/root/bin/true"
	ssh-keygen -q -t ed25519 -N '' -f "$outside/key"
	dcctl job run --wait - <<<'{name: everywhere, type: system, command: [sleep, infinity]}'

	local protocol
	for protocol in s3 kafka etcd ssh; do dcctl $protocol start --port 0 >"$outside/$protocol"; done
	dcctl ingress start --port 0 --no-tls >"$outside/ingress"
	install -d -m 700 data/.dc-s3/locks # the endpoint makes these at their first use, which can be late in a run
	(umask 077 && touch data/.dc-s3/locks/{0..255})
	dcctl s3 ca >"$outside/s3-ca.pem"
	dcctl kafka ca >"$outside/kafka-ca.pem"
	echo "cluster $(dcctl ssh hostkey)" >"$outside/known_hosts"
}

# eventually COMMAND...: repeat the command until it succeeds.
eventually() {
	local deadline=$((SECONDS + 180))
	until "$@"; do
		((SECONDS < deadline)) || { echo "gave up waiting for: $*" >&2 && return 1; }
		sleep 0.2
	done
}

# endpoint PROTOCOL prints the address or URL at which n1 serves it.
endpoint() { awk '$1 == "n1" { print ($2 == "ready" ? $3 : $2) }' "$outside/$1"; }

# finish JOB waits for the job, which must succeed.
finish() { grep -qx succeeded "jobs/$1/wait" || { cat jobs/"$1"/tasks/*/{status,stderr} >&2 && false; }; }

# run_job NAME KEYS runs a job with those keys in its spec, and removes it.
run_job() {
	echo "{name: $1, $2}" >jobs/new
	finish "$1"
	rmdir "jobs/$1"
}

stop_job() {
	echo stop >"jobs/$1/ctl"
	cat "jobs/$1/wait"
	rmdir "jobs/$1"
}
