# life_of_KIND NAME creates a thing with that name, uses it, and removes it or leaves it to expire.

## Files

life_of_file() {
	echo "$1" >"data/live/$1"
	read -r _ <"$other/data/live/$1"
	test ! -e "data/live/$1.missing"
	echo "remove-tree $1" >data/live/.dc/ctl
}

life_of_large_file() {
	local dir=data/live/$1
	mkdir "$dir"
	dd if=/dev/urandom of="$dir/new" bs=200K count=1 conv=fsync status=none
	setfattr -n "user.$1" -v 1 "$dir/new"
	ln "$dir/new" "$dir/link"
	mv "$dir/new" "$dir/file"
	flock "$other/$dir/file" cmp "$other/$dir/link" "$dir/file"
	rm -r "$dir"
}

life_of_snapshot() {
	echo "snapshot $1" >data/live/.dc/ctl
	echo "clone .dc/snapshots/$1/large $1" >data/live/.dc/ctl
	cmp "$other/data/live/.dc/snapshots/$1/large" "data/live/$1"
	rm "data/live/$1"
	echo "drop-snapshot $1" >data/live/.dc/ctl
}

life_of_schedule() {
	local snapshot
	mkdir "data/$1"
	echo 'snapshot-every 1s keep 2' >"data/$1/.dc/ctl"
	eventually compgen -G "data/$1/.dc/snapshots/auto-*"
	echo 'snapshot-every off' >"data/$1/.dc/ctl"
	for snapshot in "data/$1"/.dc/snapshots/*; do echo "drop-snapshot ${snapshot##*/}" >"data/$1/.dc/ctl"; done
	rmdir "data/$1"
}

life_of_quota() {
	mkdir "data/$1"
	echo 'quota bytes 1M' >"data/$1/.dc/ctl"
	echo "$1" >"$other/data/$1/file"
	rm -r "data/$1"
}

life_of_trash() {
	echo "$1" >"data/bin/$1"
	rm "data/bin/$1"
}

life_of_writeback() {
	mkdir "data/fast/$1"
	echo "$1" | tee "data/fast/$1"/{a,b,c}
	read -r _ <"$other/data/fast/$1/a"
	rm -r "data/fast/$1"
}

life_of_watch() {
	mkdir "data/$1"
	{
		echo >"$other/data/$1/file"
		read -r _
	} <"data/$1/.dc/watch"
	rm -r "data/$1"
}

## Lock files and registrations

life_of_lock_file() {
	echo "$1" >"lock/live/$1"
	read -r _ <"$other/lock/live/$1"
	if [[ $1 = *9 ]]; then
		flock "$other/lock/live/$1" true
		rm lock/live/*
	fi
}

life_of_session() { { echo "$1" >&3; } 3>"lock/members/$1"; }

life_of_registration() {
	{
		echo "$1 5432" >&3
		read -r _ <"$other/svc/_wait/$1"
	} 3>svc/.dc/register
}

## Tables

life_of_row() {
	echo "{\"owner\":\"$1\",\"words\":\"${1//-/x}\"}" >"kv/live/$1"
	read -r _ <"$other/kv/live/$1"
	if [[ $1 = *9 ]]; then
		setfattr -n user.dc.ttl -v 1s "kv/live/$1"
	else
		{
			echo "{\"do\":[{\"delete\":\"$1\"}]}" >&3
			read -r _ <&3
		} 3<>kv/live/.dc/txn
	fi
}

# Its bytes make the Raft log begin to reuse its files early in a run.
life_of_large_row() {
	head -c 96K /dev/urandom >"kv/large/$1"
	rm "$other/kv/large/$1"
}

life_of_table() {
	mkdir "kv/$1"
	printf 'history 1h\nttl 1h\nversions 2\nquota bytes 1M\n' >"kv/$1/.dc/ctl"
	[[ $1 != *0 ]] || echo 'trash 10s' >"kv/$1/.dc/ctl"
	dcctl kv index "$1" n json:.n unique
	seq -f '%.0f' 20 | sed 's/.*/&\t{"n":&}/' >"kv/$1/.dc/load"
	echo 'split 5' >"kv/$1/.dc/ctl"
	mv "kv/$1/1" "kv/$1/moved"
	cat "$other/kv/$1"/*
	echo drop >"kv/$1/.dc/ctl"
}

## Topics

life_of_message() {
	echo "$1" >>"$other/topics/live/log"
	read -r _ <topics/live/groups/reader/next
}

life_of_group() {
	mkdir "topics/live/groups/$1"
	echo "$1" >>topics/live/log
	read -r _ <"$other/topics/live/groups/$1/take"
	read -r _ <topics/live/groups/reader/next
	rmdir "topics/live/groups/$1"
}

life_of_topic() {
	mkdir "topics/$1" "topics/$1/groups/reader"
	printf 'partitions 2\ndedupe 30s\nmax-message-bytes 4M\ntimestamps append\n' >"topics/$1/.dc/ctl"
	[[ $1 != *0 ]] || echo 'trash 10s' >"topics/$1/.dc/ctl"
	seq 10 >>"topics/$1/log"
	dcctl topic publish --id "$1" --delay 30s "$1" later
	dcctl topic publish --id "$1" live once
	read -r _ <topics/live/groups/reader/next
	read -r _ <"$other/topics/$1/groups/reader/take"
	[[ $1 != *7 ]] || publish_large "$1"
	echo drop >"topics/$1/.dc/ctl"
}

# publish_large TOPIC uses the partition that is in the busy Raft group of the topic "live". The other group makes so
# few entries that it keeps nearly all of a run's, and with large ones the Raft log would grow until the end.
publish_large() {
	local partition
	partition=$(awk 'NR == FNR { busy = $2; next } $2 == busy { print $1 }' topics/{live,"$1"}/.dc/partitions)
	printf '{"partition":%s,"delay":"30s","value":"%s"}\n' "$partition" "$(head -c 1700K /dev/urandom | base64 -w 0)" |
		dcctl call "topics/$1/.dc/produce"
}

## Users

life_of_user() {
	mkdir "auth/users/$1"
	cat "$outside/key.pub" >"auth/users/$1/keys"
	echo "$1" >"auth/groups/$1-team"
	rm "auth/groups/$1-team"
	rmdir "auth/users/$1"
}

life_of_secret() {
	echo "$1" >"auth/secrets/$1"
	rm "auth/secrets/$1"
}

life_of_login() {
	local address uid
	address=$(endpoint ssh)
	mkdir "auth/users/$1"
	uid=$(sed -n 's/^uid //p' "auth/users/$1/status")
	cat "$outside/key.pub" >"auth/users/$1/keys"
	ssh -F none -i "$outside/key" -o IdentityAgent=none -o BatchMode=yes -o HostKeyAlias=cluster \
		-o UserKnownHostsFile="$outside/known_hosts" -p "${address#*:}" "$1@${address%:*}" true </dev/null
	install -o "$uid" -m 600 "$outside/key" "$outside/guest-key"
	setpriv --reuid "$uid" --regid "$uid" --clear-groups dcctl login "$1" --key "$outside/guest-key" --for 30s
	stop_job "ssh-$1-workspace"
	rmdir "auth/users/$1"
	rm -rf "data/home/$1"
}

# The nodes share the test's network namespace, so each of them can hold it.
life_of_address() {
	local ip=10.77.0.$((2 + RANDOM % 250))
	dcctl address add "$ip/24"
	eventually dcctl address move "$ip" n$((1 + RANDOM % 3))
	dcctl address rm "$ip"
}

life_of_token() { dcctl node token --ttl 5s 2>/dev/null; }

## The log and metrics

life_of_line() { echo "$1" >>log/all; }

life_of_query() {
	dcctl log "grep=$1" since=1m
	dcctl metrics "sum by (job) (dc_job_running_tasks{job!=\"$1\"})"
	dcctl ps
	cat trace/slow metrics/alerts
}

life_of_rules() {
	echo "groups: [{name: $1, rules: [{alert: ${1//-/_}, expr: vector(1)}]}]" >"metrics/rules/$1"
	rm "metrics/rules/$1"
}

## Jobs

life_of_job() { run_job "$1" "command: 'echo $1; cat /dc/data/live/book; echo $1 >file'"; }

life_of_kept_job() {
	echo "{name: $1, command: 'echo $1'}" >jobs/new
	finish "$1"
}

life_of_service() {
	dcctl job run --wait - <<END
name: $1
type: service
network: private
ports: {http: 8080}
metrics: http
health: {tcp: http, interval: 1s}
update: {healthy: 1s}
grace: 1s
ingress: {host: $1.example}
command: 'echo "${1//-/_} 1" >metrics; exec busybox httpd -f -p 8080'
END
	eventually curl -sf --noproxy '*' -H "Host: $1.example" "$(endpoint ingress)/metrics"
	dcctl job exec "$1" 0 true
	dcctl debug freeze "$1"
	dcctl debug thaw "$1"
	stop_job "$1"
}

# The command ends only when the sidecar has been started twice again. The gauges show what the programs leave behind.
life_of_programs() {
	cat >jobs/new <<END
name: $1
time: 2m
restart: {delay: 100ms}
scratch: [/s]
before:
  - {name: first-$1, command: 'sleep 0.1; echo first >/s/order'}
  - {name: second-$1, command: 'echo second >>/s/order'}
sidecars:
  - {name: flaky-$1, command: 'sleep 1000 & echo sidecar | tee -a /s/order; test \$(wc -l </s/order) = 5 && wait'}
command: 'until test \$(wc -l </s/order) = 5; do sleep 0.1; done; xargs </s/order'
END
	finish "$1"
	grep -qx 'first second sidecar sidecar sidecar' "jobs/$1/tasks/0/stdout"
	grep -q "^program flaky-$1 sidecar stopped 0 2 " "jobs/$1/tasks/0/status"
	rmdir "jobs/$1"
}

has_run() { grep -qsx 'phase succeeded' "jobs/$1"/runs/*/status; }

life_of_cron() {
	echo "{name: $1, type: cron, schedule: '0 3 29 2 *', command: [echo, ran]}" >jobs/new
	dcctl job start "$1"
	eventually has_run "$1"
	stop_job "$1"
}

life_of_container() {
	echo "$1" >"$outside/root/version"
	tar -C "$outside/root" -cf "data/$1.tar" .
	run_job "$1" "image: /dc/data/$1.tar, command: [/bin/true]"
	rm "data/$1.tar"
}

life_of_disk() {
	run_job "$1" "command: 'echo $1 >/disk/file', volumes: {/disk: {source: /dc/data/$1, disk: 16M}}"
	eventually dcctl volume rm "/dc/data/$1"
	rm -r "data/$1"
}

life_of_local_volume() {
	run_job "$1" "command: 'echo $1 >/cache/file', volumes: {/cache: {local: $1}}"
	eventually dcctl volume rm "$1/0/$1"
}

life_of_map() {
	run_job "$1" "type: mapreduce, input: [/dc/data/live/book], map: cat, reduce: uniq -c, output: /dc/data/$1"
	rm -r "data/$1"
}

life_of_project() {
	echo "services: {app: {image: /dc/data/image, command: sleep 999, init: true, volumes: ['store:/v']}}
volumes: {store: {}}" >"$outside/compose.yaml"
	dcctl compose -f "$outside/compose.yaml" -p "$1" up --wait
	dcctl compose -f "$outside/compose.yaml" -p "$1" down --volumes
}

life_of_batch() { (exec -a sbatch dcctl --wait -J "$1" -D "$mount/data" -o /dev/null --export=NONE --wrap true); }

## Endpoints

life_of_bucket() (
	export $(dcctl s3 key --new ada)
	s3() {
		curl -sS --fail-with-body --noproxy '*' --cacert "$outside/s3-ca.pem" --aws-sigv4 aws:amz:us-east-1:s3 -X "$1" \
			-u "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "${@:3}" \
			"$(endpoint s3)/$2"
	}
	s3 PUT "$1"
	s3 PUT "$1/dir/object" --data-binary "@$outside/large"
	s3 GET "$1/dir/object"
	upload=$(s3 POST "$1/parts?uploads=" | sed -n 's/.*<UploadId>\(.*\)<\/UploadId>.*/\1/p')
	s3 DELETE "$1/parts?uploadId=$upload"
	s3 DELETE "$1/dir/object"
	s3 DELETE "$1"
	dcctl s3 revoke "$AWS_ACCESS_KEY_ID"
)

life_of_kafka() (
	export $(dcctl kafka key ada)
	kafka() {
		timeout 120 kcat -q -b "$(endpoint kafka)" -X security.protocol=sasl_ssl -X sasl.mechanism=PLAIN \
			-X ssl.ca.location="$outside/kafka-ca.pem" -X sasl.username="$KAFKA_USER" \
			-X sasl.password="$KAFKA_PASSWORD" "$@"
	}
	echo "$1" | kafka -P -t "$1" -X enable.idempotence=true
	kafka -G "$1" -X auto.offset.reset=earliest -c 1 "$1"
	echo drop >"topics/$1/.dc/ctl"
	dcctl kafka revoke ada
)

life_of_etcd() (
	export $(dcctl etcd cert ada --out "$outside/$1") ETCDCTL_ENDPOINTS=$(endpoint etcd) ETCDCTL_COMMAND_TIMEOUT=60s
	etcdctl put "$1/key" "$1"
	etcdctl put "$1/leased" "$1" --lease "$(etcdctl lease grant 10 | cut -d' ' -f2)"
	etcdctl lock "$1/lock" true
	etcdctl del "$1/key"
	dcctl etcd revoke ada
	rm -r "$outside/$1"
)

## The cluster

life_of_worker() (
	dir=$outside/$1
	token=$(dcctl node token --role worker --ttl 1m 2>/dev/null)
	mkdir "$dir.mount"
	dcd join --dir "$dir" --name "$1" --mount "$dir.mount" --token "$token" \
		--listen "127.9.$((RANDOM % 250)).$((RANDOM % 250 + 1)):7770"
	dcd run --dir "$dir" --reserve 256M 2>"$outside/worker.log" &
	trap "kill -INT $!; wait $! || true; rm -r $dir $dir.mount" EXIT
	run_job "$1" "command: [echo, $1], constraints: [node == $1]"
	dcctl node rm --force "$1"
)

life_of_backup() {
	dcctl backup create "$outside/$1" --new --path /dc/data/image
	rm -r "${outside:?}/$1"
}
