#!/bin/bash
# rolling.sh PART: one part of TestRollingRestartsAreNotNoticed. A load repeats its step until the file stop exists, and
# adds a line to the file PART after each. N1 to N3 are the mounts, and the working directory is on a local disk.
set -euo pipefail
here=$PWD part=$1

steps() {
	for ((i = 1; ; i++)); do
		[ ! -e "$here/stop" ] || return 0
		"$@"
		echo "$i" >>"$here/$part"
	done
}

fail() {
	echo "$*" >&2
	exit 1
}

same() { [ "$2" = "$3" ] || fail "$1: got '$2', want '$3'"; }

prepare() {
	mkdir -p "$N1"/data/{build/src/part,build/tmp,held,starts} "$N1"/topics/work/groups/workers
	chmod 777 "$N1/data/starts"
	cat >"$N1/jobs/new" <<-END
		#!/bin/sh -e
		#dc name=db type=service user=postgres memory=512M stop-signal=INT constraints=node==n3 ports=sql=5432
		#dc volumes=/var/lib/db=/dc/data/db:exclusive
		echo >> /dc/data/starts/db
		cd /var/lib/db
		$PG/initdb -N -k --wal-segsize=1 -A trust data
		echo host all all samenet trust >> data/pg_hba.conf
		exec $PG/postgres -D data -h '*' -k /tmp -c max_wal_size=16MB -c shared_buffers=2MB
	END
	cat >"$N1/jobs/new" <<-'END'
		#!/bin/bash -e
		#dc name=holder type=service constraints=node==n2 workdir=/dc/data/held
		echo >> /dc/data/starts/holder
		exec 3>>/dc/lock/task 4>>task
		flock 3; flock 4
		while sleep 0.3; do echo alive >&4; sync /dev/fd/4; done
	END
}

ready() { [ -s "$N1/data/held/task" ] && grep -q . "$N1/svc/db" && "$PG/pg_isready" -q -h "$DB" -U postgres; }

# One pgbench runs through all restarts, so that it reports a lost connection too.
pgbench() {
	"$PG/pgbench" -h "$DB" -U postgres -i -q postgres 2>pgbench.log || fail "$(cat pgbench.log)"
	"$PG/pgbench" -h "$DB" -U postgres -c 2 -R 20 -T 3600 -P 1 postgres >pgbench.log 2>&1 &
	trap 'kill $!' EXIT
	committed() {
		local before
		before=$(sql 'select count(*) from pgbench_history')
		until [ "$(sql 'select count(*) from pgbench_history')" != "$before" ]; do
			kill -0 $! && sleep 0.5
		done
		sleep 1
	}
	steps committed
	! grep -iE 'error|abort|fatal' pgbench.log >&2
	same 'the balances less the history' "$(sql 'select (select sum(abalance) from pgbench_accounts) -
		(select sum(delta) from pgbench_history)')" 0
}

sql() { "$PG/psql" -XAtq -h "$DB" -U postgres -c "$1"; }

# The sources, the cache, the temporary files and the program are all in /dc/data.
build() {
	cd "$N3/data/build/src"
	export GOCACHE=$N3/data/build/cache GOTMPDIR=$N3/data/build/tmp GOFLAGS='' CGO_ENABLED=0
	printf 'module example\ngo 1.21\n' >go.mod
	printf 'package main\nimport "example/part"\nfunc main() { println(part.Number) }\n' >main.go
	once() {
		printf 'package part\nconst Number = %d\n' "$i" >part/part.go
		go build -buildvcs=false -o program
		same 'the program prints' "$(./program 2>&1)" "$i"
		sleep 1
	}
	steps once
}

# A producer, a follower and a consumer keep their descriptors.
queue() {
	tail -n +1 -f "$N3/topics/work/log" >followed &
	local follower=$!
	"$DCCTL" --mount "$N2" topic take work workers -- \
		sh -c 'read -r n; sleep 0.2; echo "$n $DC_DELIVERIES" >> consumed' &
	local consumer=$!
	exec 3>>"$N1/topics/work/log"
	produce() {
		echo "$i" >&3
		until [ "$(tail -n 1 consumed 2>/dev/null)" = "$i 1" ]; do
			kill -0 $consumer $follower && sleep 0.1
			! grep -v ' 1$' consumed >&2 2>/dev/null || fail "a message was delivered again"
		done
	}
	steps produce
	until [ "$(cat "$N1/topics/work/groups/workers/lag")" = 0 ] && [ "$(wc -l <followed)" -ge $((i - 1)) ]; do
		kill -0 $consumer $follower && sleep 0.1
	done
	kill $consumer $follower
	seq $((i - 1)) | diff - followed >&2
	seq -f '%g 1' $((i - 1)) | diff - consumed >&2
}

# A program on node 2 holds two locks and an unlinked file, while others on each node wait for the locks.
locks() {
	cd "$N2/data/held"
	exec 3<>"$N2/lock/host" 4>>host 5<>unlinked
	flock 3
	flock 4
	echo kept >&5
	rm unlinked
	local token waiters=()
	token=$(fence)
	for mount in "$N1" "$N2" "$N3"; do
		for file in lock/host data/held/host; do
			flock "$mount/$file" test -e "$here/released" 3<&- 4<&- 5<&- &
			waiters+=($!)
		done
	done
	hold() {
		echo "$i" >&4
		same 'the unlinked file' "$(cat /dev/fd/5)" kept
		same 'the token' "$(fence)" "$token"
		for file in lock/task data/held/task; do
			flock -n -E 0 "$N1/$file" false || fail "$file is not locked"
		done
		kill -0 "${waiters[@]}"
		sleep 0.3
	}
	steps hold
	touch "$here/released"
	exec 3<&- 4<&-
	for waiter in "${waiters[@]}"; do wait "$waiter"; done
	seq $((i - 1)) | diff - "$N1/data/held/host" >&2
}

fence() { python3 -c 'import os; os.pread(3, 1, 0); print(os.getxattr(3, "user.dc.fence"))'; }

# The database is listed all the time.
services() {
	listed() {
		for mount in "$N1" "$N2" "$N3"; do grep -q . "$mount/svc/db" || fail "db is not listed in $mount"; done
		sleep 0.2
	}
	steps listed
}

starts() { for job in db holder; do same "the starts of $job" "$(wc -l <"$N1/data/starts/$job")" 1; done; }

"$part"
