# Every script begins with this file. It runs as root in the top directory of a mount, and stops at the first failure.

set -eE -o pipefail
trap 'echo "${BASH_SOURCE[0]##*/}:$LINENO: failed: $BASH_COMMAND" >&2; head -3 "$mount/.dc/errors" >&2' ERR
cd "$mount"

declare -A uids=([ada]=61001 [bob]=61002 [cleo]=61003)

# eventually COMMAND...: repeat the command until it succeeds. It enters the mount again, which may not have been there.
eventually() {
	local deadline=$((SECONDS + ${patience:-240}))
	until cd "$mount" && "$@"; do
		((SECONDS < deadline)) || { echo "gave up waiting for: $*" >&2 && return 1; }
		sleep 0.2
	done
}

# prints PATTERN COMMAND...: succeed if the command's output has a line that matches, whatever its exit status.
prints() { grep -qE "$1" <<<"$("${@:2}")"; }

# satisfies FILTER COMMAND...: succeed if jq finds the JSON of a command of dcctl true.
satisfies() { jq -en "input | $1" <<<"$(dcctl --json "${@:2}")" >/dev/null; }

# as USER COMMAND...: run the command with the ids that the cluster has for the user.
as() {
	local status=$mount/auth/users/$1/status groups
	groups=$(awk '$1 ~ /^(gid|gids|group-gids)$/ { for (i = 2; i <= NF; i++) print $i }' "$status" | paste -sd,)
	HOME=$outside/$1 setpriv --reuid "${uids[$1]}" --regid "${groups%%,*}" --groups "$groups" "${@:2}"
}

# submit [USER]: submit the spec on standard input.
submit() { ${1:+as "$1"} dcctl job run - >/dev/null; }

# finish JOB: wait for the job, which must succeed.
finish() { grep -qx succeeded "jobs/$1/wait" || { cat jobs/"$1"/tasks/*/{status,stderr} >&2 && false; }; }

# output_of JOB: print the output of a job with one task, and remove the job.
output_of() {
	finish "$1"
	cat "jobs/$1/tasks/0/stdout"
	rmdir "jobs/$1"
}

log_in_root() { eventually dcctl login operator --key "$outside/operator/key" --for 2d >/dev/null; }

log_in_all() {
	log_in_root
	for user in "${!uids[@]}"; do as "$user" dcctl login "$user" --key "$outside/$user/key" --for 2d >/dev/null; done
}

# await_nodes N: wait until the cluster has N nodes, and each group all the replicas that it can have.
await_nodes() {
	eventually satisfies "([.nodes[].state] - [\"removed\"] | length == $1 and all(. == \"up\"))
		and (.groups | length > 1 and all(
		.leader != \"0\" and (.change // \"\") == \"\" and (.replicas | length >= ([$members, 3] | min)
		and all(.role == \"voter\" and .health == \"ok\"))))" status
	eventually offers_tasks "$1"
}

# offers_tasks N: succeed if the scheduler has the offers of N nodes. A node makes its first only after its trials.
offers_tasks() {
	jq -es --argjson n "$1" 'map(select(.state == "up" and .capacity.tasks > 0)) | length >= $n' jobs/.dc/nodes.json \
		>/dev/null
}

# s3 METHOD PATH [OPTION...]: send a request with ada's key.
s3() (
	. "$outside/s3-key"
	curl -sS --fail-with-body --cacert "$outside/s3-ca.pem" --aws-sigv4 aws:amz:us-east-1:s3 -X "$1" "${@:3}" \
		-u "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
		--connect-to "::$address:" "https://s3.example:9001/$2"
)

kafka() (
	. "$outside/kafka-key"
	timeout 30 kcat -q -b "$address:9094" -X security.protocol=sasl_ssl -X ssl.ca.location="$outside/kafka-ca.pem" \
		-X sasl.mechanism=PLAIN -X sasl.username="$KAFKA_USER" -X sasl.password="$KAFKA_PASSWORD" "$@"
)

etcd() (
	export $(<"$outside/etcd-variables")
	etcdctl --endpoints "https://$address:2380" --dial-timeout 30s --command-timeout 30s "$@"
)

# over_ssh USER COMMAND: run the command through the gateway, which must have the host key of the set-up.
over_ssh() {
	ssh -F none -i "$outside/$1/root-copy" -o IdentityAgent=none -o BatchMode=yes -o HostKeyAlias=cluster \
		-o UserKnownHostsFile="$outside/known_hosts" -p 2223 "$1@$address" "$2" </dev/null
}

compose() { dcctl compose -f "$outside/compose.yaml" -p shop "$@"; }

slurm() { (exec -a "$1" dcctl "${@:2}"); }
