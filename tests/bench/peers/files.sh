# Each function starts a filesystem, with three copies of everything unless it says otherwise, in an empty directory and in namespaces of its own, and mounts it twice: at mnt/1 and mnt/2.
set -euo pipefail
ip link set lo up

soon() {
	for _ in $(seq 300); do "$@" >/dev/null 2>&1 && return || sleep 0.2; done
	tail ./*.log >&2
	return 1
}

gluster_fs() {
	local at=10.77.0.1 # it refuses bricks on 127.0.0.1
	ip addr replace $at/32 dev lo
	cat >glusterd.vol <<-END
		volume management
			type mgmt/glusterd
			option working-directory $PWD/state
			option run-directory $PWD/run
			option glusterd-sockfile $PWD/socket
			option transport-type socket
			option transport.socket.bind-address $at
		end-volume
	END
	glusterd -f glusterd.vol -p "$PWD/pid" -l "$PWD/glusterd.log"
	local cli=(gluster --mode=script --glusterd-sock="$PWD/socket" volume)
	soon "${cli[@]}" create v replica 3 $at:"$PWD"/b{1,2,3} force
	"${cli[@]}" start v
	for m in 1 2; do glusterfs --volfile-server=$at --volfile-id=v -l "$PWD/mount$m.log" "$PWD/mnt/$m"; done
	remote=$("${cli[@]}" status v --xml | sed -n "s|.*<tcp>\([0-9]\+\)</tcp>|$at:\1|p" | tail -n 2 | xargs)
}

# One filer, which is not replicated.
seaweed_servers() {
	local masters=127.0.0.1:9331,127.0.0.1:9332,127.0.0.1:9333
	for i in 1 2 3; do
		mkdir m$i v$i
		weed master -ip=127.0.0.1 -port=933$i -mdir=m$i -peers=$masters -defaultReplication=002 -volumeSizeLimitMB=1024 >master$i.log 2>&1 &
	done
	soon sh -c 'curl -s 127.0.0.1:9331/cluster/status | grep \"Leader\"'
	for i in 1 2 3; do weed volume -ip=127.0.0.1 -port=808$i -dir=v$i -max=16 -mserver=$masters >volume$i.log 2>&1 & done
	weed filer -ip=127.0.0.1 -master=$masters -defaultStoreDir="$PWD" >filer.log 2>&1 &
	soon curl -sf 127.0.0.1:9331/dir/assign
	soon curl -sf 127.0.0.1:8888
}

# It mounts nothing, and serves on the Unix socket s3.
seaweed_s3() {
	seaweed_servers
	AWS_ACCESS_KEY_ID=bench AWS_SECRET_ACCESS_KEY=bench-secret \
		weed s3 -ip.bind=127.0.0.1 -filer=127.0.0.1:8888 -localSocket="$PWD/s3" >s3.log 2>&1 &
	soon curl -s --unix-socket s3 http://127.0.0.1/
}

seaweed_fs() {
	seaweed_servers
	for m in 1 2; do weed mount -filer=127.0.0.1:8888 -dir="$PWD/mnt/$m" -cacheDir="$PWD/cache$m" -localSocket="$PWD/socket$m" >mount$m.log 2>&1 & done
}

# Metadata in one Redis that syncs each change, and one copy of the data, in a directory: nothing is replicated.
juice_fs() {
	redis-server --appendonly yes --appendfsync always --save '' --dir "$PWD" >redis.log 2>&1 &
	soon juicefs format --storage file --bucket "$PWD/objects" --trash-days 0 redis://127.0.0.1 vol
	for m in 1 2; do juicefs mount --no-usage-report --cache-dir "$PWD/cache$m" redis://127.0.0.1 "$PWD/mnt/$m" >mount$m.log 2>&1 & done
}

"$1" >&2
if [[ $1 = *_fs ]]; then
	for m in 1 2; do soon mountpoint mnt/$m; done
	soon dd if=/dev/zero of=mnt/1/first bs=1M count=1 conv=fsync
fi
echo "${remote-}" # ready; these addresses count as other nodes than the clients'
sleep infinity
