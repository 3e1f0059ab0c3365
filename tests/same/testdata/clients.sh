# Prints what users and clients get from the cluster, as lines of source, field and value. It leaves no job behind.

# fact FIELD COMMAND...: print the command's output or error in one line.
fact() { printf 'client\t%s\t%s\n' "$1" "$(trap - ERR; "${@:2}" 2>&1 | paste -sd' ')"; }

for user in "${!uids[@]}"; do
	submit "$user" <<<"{name: rights-$user, command: 'cd /dc; bash data/rights.sh'}"
done
submit <<<'{name: reader, constraints: [role != worker], secrets: [password, oidc],
  command: "cat /run/secrets/* /disk/file",
  volumes: {/disk: {source: /dc/data/disks/.dc/snapshots/first/db, disk: 16M, read-only: true}}}'
for user in "${!uids[@]}"; do
	as "$user" bash data/rights.sh | sed "s/^/login of $user\t/"
	for path in kv/payroll/bob topics/orders/log data/project/src/notes data/team/plan log/.dc/ctl; do
		for verb in read write admin; do
			printf 'check of %s\t%s\t' "$user" "$verb $path"
			dcctl call auth/check <<<"user:$user $verb /dc/$path"
		done
	done
done

fact s3 s3 GET photos/public/cat -w ' %header{etag} %header{x-amz-meta-colour}'
fact s3-cors s3 GET 'photos?cors='
fact s3-policy s3 GET 'photos?policy='
fact kafka kafka -C -t events -e -f '%o %k %s %h %T\n'
fact etcd etcd get --prefix app/
fact ssh over_ssh ada 'dcctl ssh keys'
fact workspace over_ssh bob 'id; pwd; cat /dc/data/team/plan /dc/data/files/barred'
dcctl job kill ssh-bob-workspace >/dev/null
eventually rmdir jobs/ssh-bob-workspace
fact samples dcctl metrics --until "$(<"$outside/sampled")" 'count(dc_node_cpus)'
fact https curl -fsS --cacert "$outside/web.pem" --connect-to "::$address:" https://web.example:8443/
fact web curl -fsS http://127.0.0.1:7780/readyz

for user in "${!uids[@]}"; do output_of "rights-$user" | sed "s/^/job of $user\t/"; done
fact secrets-and-disks output_of reader
