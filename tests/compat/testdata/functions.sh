# Functions for the scripts of all releases. The scripts run in the root of the mount and stop at the first failure.

# as UID COMMAND...: run the command as that user, whose group is UID + 1.
as() { setpriv --reuid="$1" --regid=$(($1 + 1)) --clear-groups "${@:2}"; }

# call FILE REQUEST: write a request to a clone file and print the answer.
call() { { printf '%s\n' "$2" >&3 && cat <&3; } 3<>"$1"; }

attr() { getfattr --only-values -n "$1" "$2" && echo; }

# show COMMAND...: print a section whose lines must be the same in later releases.
show() {
	echo "== $*"
	"$@"
}

# fields FILE...: print sections to which later releases may add lines.
fields() {
	for file; do
		echo "== fields of $file"
		cat "$file"
	done
}

# list FORMAT PATH...: print a line for everything at or below the paths, in a format of find(1).
list() { find "${@:2}" -printf "%p $1\n" | sort; }

sums() { find "$@" -type f -print0 | sort -z | xargs -0 sha256sum; }

# summary COMMAND...: print the number of lines and the checksum of a long output.
summary() { "$@" | awk '{ print | "sha256sum" } END { close("sha256sum"); print NR " lines" }'; }

# take GROUP N: take N messages and acknowledge each. Prints them sorted, because partitions have no common order.
take() {
	for _ in $(seq "$2"); do
		IFS= read -r line <&3
		echo "${line%%$'\t'*}" >"$1/ack"
		echo "${line#*$'\t'}"
	done 3<"$1/take" | sort
}

# eventually COMMAND...: repeat the command until it succeeds. The test bounds the time of the whole script.
eventually() { until "$@"; do sleep 0.1; done; }

# refused COMMAND...: print the reason for which the command fails.
refused() { { ! "$@"; } 2>&1 | grep -v '^+' | sed 's/.*: //'; }

# secret NAME: print the value of a secret, as a task gets it.
secret() {
	printf 'name: show-secret\nsecrets: [%s]\ncommand: cat /run/secrets/%s; echo\n' "$1" "$1" >jobs/new
	cat jobs/show-secret/{wait,tasks/0/stdout}
}

# await_sample NAME: wait until the node has measured itself again, and note a time after that under the name.
await_sample() {
	eventually sh -c "dcctl metrics 'timestamp(dc_node_cpu_seconds_total) > $(date +%s)' | grep -q node="
	date -u -d '1 second' +%FT%TZ >"data/notes/$1"
	sleep 1
}

# sample NAME: print what had been measured at a time that await_sample has noted.
sample() { call metrics/query "until=$(cat "data/notes/$1") sum(dc_node_cpu_seconds_total)"; }

# endpoint PROTOCOL: wait until the node listens for Kafka's or etcd's clients, and print the address.
endpoint() { eventually sh -c "dcctl $1 status --json | jq -r '.endpoints[0] // empty' | grep ."; }

kafka() { kcat -q -b "$(endpoint kafka)" "$@"; }

etcd() { etcdctl --endpoints "$(endpoint etcd)" --dial-timeout 60s --command-timeout 60s "$@"; }

slurm() { (exec -a "$1" dcctl "${@:2}"); }

# on_disk SOURCE SCRIPT: run the script in a task, in the top directory of a disk, and print its output.
on_disk() {
	printf '#!/bin/sh -e\n#dc name=on-disk volumes=/disk=/dc/%s:disk=16M\ncd /disk\n%s\n' "$1" "$2" | cat >jobs/new
	grep -qx succeeded jobs/on-disk/wait || { cat jobs/on-disk/tasks/0/{status,stderr} >&2 && false; }
	cat jobs/on-disk/tasks/0/stdout
	rmdir jobs/on-disk
}

# block FILE: write a block of 1 MiB in which each page has a few random bytes and then spaces. Its parity compresses as
# well as it does, so it is worth coding, and takes little space in an archive.
block() {
	head -c $((256 * 96)) /dev/urandom | tr '\n' x | fold -b -w 96 |
		dd cbs=4096 conv=block status=none | dd of="$1" bs=1M iflag=fullblock conv=fsync status=none
}

# slots: print each slot that has files, and its group.
slots() { dcctl data slots | awk 'NR > 1 { print $1, $2 }'; }

# has_code CODE FILE: succeed if the file's first block has all pieces of that code.
has_code() { grep -qP "^0\t[^-]*\t\Q$1\E$" "${2%/*}/.dc/pieces/${2##*/}"; }

# group_gids USER: print the gids that the user has from the groups of /dc/auth.
group_gids() { sed -n 's/^group-gids //p' "auth/users/$1/status"; }

# public_buckets: print each bucket that has a policy, with its user, its state and what it grants.
public_buckets() { dcctl s3 public | awk 'NR > 1 { print $1, $2, $3, $5 }'; }
