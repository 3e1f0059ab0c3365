# Functions for the scripts clusters/full-*.
C=$DC_DIR-$T; M1=$C/dc; M2=$C/n2/dc; M3=$C/n3/dc; ALL='meta lock jobs data/0 kv/0 topic/0'
export DC_DIR=$C DC_MOUNT=$M1
up() {
	trap down EXIT
	node up --nodes $1 --mount $M1; node down
	for n in $(seq $1); do
		mv $C/n$n $C/saved; mkdir $C/n$n; mount -t tmpfs -o size=400m,nr_inodes=4000,mode=755 small $C/n$n
		cp -a $C/saved/. $C/n$n; rm -r $C/saved
	done
	node up --nodes $1
	mkdir $M1/{kv,topics}/t
}
down() {
	for n in $C/n?; do mkdir -p $C-logs/${n##*/}; tail -n 30 $n/dcd.log > $C-logs/${n##*/}/dcd.log; done
	rm -rf $C/n*/filler; [ -z "$R" ] || { kill -INT $R; wait $R; }
	dcctl --dir $C local down; umount -l $C/n?; rm -rf --one-file-system $C
} > /dev/null 2>&1
# A session ends at its first vain wait, since the later ones would be in vain too.
must() { eventually "$@" || exit; }
node() { dcctl --dir $C local "$@" > out 2>&1 || { cat out; exit 1; }; }
# fill takes every byte that is free now. The daemon may take some meanwhile, and a call that fails gives everything
# back, so the last 4 MiB are taken in a call of their own.
fill() {
	local left=$(free_bytes $1) bytes; mkdir -p $C/n$1/filler
	while bytes=$(free_bytes $1); ((bytes = bytes < left ? bytes : left)); do
		((bytes > 8 << 20)) && ((bytes -= 4 << 20))
		fallocate -l $bytes $C/n$1/filler/$((++fills)) 2> /dev/null && ((left = bytes > 4 << 20 ? left - bytes : 0))
	done
	true
}
free_bytes() { echo $(df -B1 --output=avail $C/n$1 | tail -n 1); }
# fill_rows adds rows of a size to a table until that is refused for some seconds, in which the logs are cut.
fill_rows() {
	local i=0 refusals=0
	while [ $refusals -lt 3 ]; do
		if dd if=/dev/urandom of=$1/row$((++i)) bs=$2 count=1 iflag=fullblock 2> said; then refusals=0; else ((++refusals)); sleep 1; fi
	done
	grep -q 'No space left on device' said || cat said
}
# stores writes a file that needs the space of deleted rows. An attempt is costly, so a pause follows a failed one.
stores() { head -c 40M /dev/urandom | dd of=$1 bs=1M iflag=fullblock conv=fsync status=none || ! sleep 2; }
empty() { rm -r $C/n$1/filler; }
used() { du -xsm --exclude filler --exclude ballast --exclude dc $C/n$1 | cut -f 1; }
says() { local text=$1; shift; "$@" > said 2>&1; grep -qF -- "$text" said || { cat said; false; }; }
leaders() { dcctl group ls | awk 'NR > 1 { print $1 "=" $4 }'; }
leads() { local n=$1 g all=$(leaders); shift; for g; do grep -qx "$g=$n" <<< "$all" || { echo $all; return 1; }; done; }
leads_nothing() { local all=$(leaders); [ $(grep -v "=$1\$" <<< "$all" | grep -c '=n[0-9]$') = 6 ] || { echo $all; false; }; }
lead() { for g in $ALL; do must dcctl group move $g --leader $1; done; must leads $1 $ALL; }
is_level() { [ $(dcctl group check $1 | grep -c ' same$') = 3 ]; }
level() { for g in $ALL; do must is_level $g; done; }
# steady runs a service with a task on each of so many nodes, and alive counts its first processes.
steady() {
	printf 'name: steady\ntype: service\ncount: %d\ndistinct: true\nconstraints: [%s]\ncommand: [sleep, "1000"]\n' $1 "$2" > $M1/jobs/new
	must grep -q "^running $1" $M1/jobs/steady/status; pids=$(cat $M1/jobs/steady/tasks/*/pid)
}
alive() { for p in $pids; do [ -d /proc/$p ] && echo $p; done | wc -l; }
# outlive_lease returns when tasks whose leases were not renewed have been killed.
outlive_lease() { sleep_scaled 11; }
works() {
	local job=j$RANDOM$RANDOM
	flock $1/lock/l true && echo 1 > $1/kv/t/k && echo 1 >> $1/topics/t/log &&
		head -c 3M /dev/urandom | dd of=$1/data/f conv=fsync status=none &&
		printf 'name: %s\ncommand: [date]\n' $job > $1/jobs/new && timeout 60 grep -q succeeded $1/jobs/$job/wait
}
refused() { says 'No space left on device' bash -c "$1"; }
all_refused() {
	must refused "echo 1 > $1/kv/t/k"; must refused "echo 1 >> $1/topics/t/log"
	must refused "head -c 1M /dev/urandom | dd of=$1/data/new conv=fsync"
}
