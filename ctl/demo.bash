# The script of `dcctl demo`: the main job on real input, across all five trees, with a node killed in the middle. Every
# line that it prints with `$` in front is the command being run, in a form to retype.
#
# dcctl    the path of dcctl
# DIR      the directory of the running local cluster that is mounted at DC; empty if there is none
# DC       the mount; if no cluster is there, or if it is empty, the script starts one and removes it at the end
# SRC      the tree to count; if it is empty, text files of /usr/share
# TASKS    tasks of the array job
# VICTIM   the node to kill; 0 for none
set -euo pipefail
dcctl=$1 DIR=$2 DC=$3 SRC=$4 TASKS=$5 VICTIM=$6
if [ "$dcctl" -ef "$(command -v dcctl)" ]; then dcctl=dcctl; fi
dcctl=${dcctl/#"$PWD"\//./}
if ! [[ $dcctl$DIR$DC${TMPDIR:-} =~ ^[[:alnum:]_./+@:,=-]+$ ]]; then
	echo "demo: the paths of dcctl, --dir, --mount and TMPDIR must not contain spaces or shell characters" >&2
	exit 1
fi
work=$(mktemp -d)
started_here=
made_mount_point=
names_are_ours=
killed=

say() { printf '\n# %s\n' "$*"; }
run() {
	printf '$ %s\n' "$*"
	eval "$@"
}

# Leave somebody else's cluster as it was.
remove_names() {
	if [ -n "$killed" ]; then $dcctl local start "$VICTIM" --dir "$DIR" >/dev/null 2>&1; fi
	if [ -d "$DC/jobs/words" ]; then
		echo kill >"$DC/jobs/words/ctl" 2>/dev/null
		timeout 30 cat "$DC/jobs/words/wait" >/dev/null 2>&1
		rmdir "$DC/jobs/words" 2>/dev/null
	fi
	rm -rf "$DC/data/demo" 2>/dev/null
	for t in words parts; do [ -d "$DC/kv/$t" ] && echo drop >"$DC/kv/$t/.dc/ctl"; done 2>/dev/null
	[ -d "$DC/topics/demo" ] && echo drop >"$DC/topics/demo/.dc/ctl" 2>/dev/null
	rm -f "$DC/lock/merge" "$DC/lock/merged" 2>/dev/null
}

cleanup() {
	status=$?
	set +e
	trap '' INT TERM PIPE
	[ -n "${watcher:-}" ] && kill "$watcher" 2>/dev/null
	if [ -n "$started_here" ]; then
		[ $status = 0 ] || [ $status = 130 ] || tail -n 5 "$DIR"/n*/dcd.log >&2
		if ! $dcctl local down --dir "$DIR" >"$work/down.log" 2>&1; then
			cat "$work/down.log" >&2
			echo "demo: the cluster in $DIR did not stop, and is left there" >&2
			exit 1
		fi
		[ -z "$made_mount_point" ] || rmdir "$DC" 2>/dev/null
	elif [ -n "$names_are_ours" ]; then
		remove_names
	fi
	rm -rf --one-file-system "$work"
	exit $status
}
trap cleanup EXIT
trap 'exit 130' INT TERM

# count: words (of 2 to 40 letters) of the files named on standard input, one "word count" a line, in byte order. Tasks and the check use the same.
cat >"$work/count" <<'SH'
#!/bin/bash
# count LIST: words of the files named in LIST (paths relative to the current directory), as "word<TAB>count" in byte order
set -euo pipefail
export LC_ALL=C
xargs -r -d '\n' cat <"$1" | tr -cs 'A-Za-z' '\n' | tr 'A-Z' 'a-z' | awk 'length($0) > 1 && length($0) <= 40 { n[$0]++ } END { for (w in n) print w "\t" n[w] }' | sort
SH
chmod +x "$work/count"

# text_files DIRECTORY [TESTS OF FIND]: the readable text files below DIRECTORY, relative to it
text_files() (
	cd "$1" && shift
	find . -type f -readable ! -path $'*\n*' "$@" -exec grep -Il . {} + 2>/dev/null || true
)

if [ -z "$SRC" ]; then
	SRC=$work/src
	mkdir "$SRC"
	text_files /usr/share -size -64k ! -name '*.gz' | head -n 2000 >"$work/list" || true
	tar -C /usr/share --verbatim-files-from -cT "$work/list" | tar -C "$SRC" -x
fi
[[ $SRC = /* ]] || SRC=./$SRC
text_files "$SRC" -name '*.go' | LC_ALL=C sort >"$work/list"
[ -s "$work/list" ] || text_files "$SRC" | LC_ALL=C sort >"$work/list"
if ! [ -s "$work/list" ]; then
	echo "demo: there are no text files to count; name a directory that has some with --src" >&2
	exit 1
fi

if [ -z "$DC" ] || ! [ -e "$DC/.dc" ]; then
	say "No local cluster runs here: start three nodes."
	DIR=$work/cluster DC=${DC:-$work/dc} started_here=1
	[ -e "$DC" ] || made_mount_point=1
	run "$dcctl local up --nodes 3 --dir $DIR --mount $DC"
fi
for name in data/demo jobs/words kv/words kv/parts topics/demo lock/merge lock/merged; do
	if [ -e "$DC/$name" ]; then
		echo "demo: $DC/$name already exists, and the demo needs that name; rename or remove it first" >&2
		exit 1
	fi
done
names_are_ours=1

total=$(find "$SRC/" -type f | wc -l)
say "1. Copy a real tree into the cluster filesystem: $total files, $(du -sh "$SRC/" | cut -f1)."
mkdir -p "$DC/data/demo"
(
	before=$(($(stat -f -c '%c - %d' "$DC/data")))
	while sleep 2; do
		now=$(($(stat -f -c '%c - %d' "$DC/data")))
		printf '\r  %d of %d files ' $((now - before)) "$total" >&2
	done
) &
watcher=$!
start=$(date +%s%N)
run "cp -rH $(printf %q "$SRC") $DC/data/demo/src"
kill "$watcher" 2>/dev/null || true
wait "$watcher" 2>/dev/null || true
watcher=
took=$((($(date +%s%N) - start) / 1000000))
printf '\r  %d files in %d.%03d s, %d files/s\n' "$total" $((took / 1000)) $((took % 1000)) $((total * 1000 / took))
run "cp $work/count $DC/data/demo/count"
run "cp $work/list $DC/data/demo/list"

say "2. Tables for the counts, a topic for progress, a lock to elect the one that merges."
run "mkdir $DC/kv/parts $DC/kv/words $DC/topics/demo"
run "touch $DC/lock/merge"

say "3. An array job of $TASKS tasks: each counts its share of the files, the last one to finish merges."
cat >"$work/words.sh" <<SH
#!/bin/bash
#dc name=words array=0-$((TASKS - 1)) cpu=0.1 memory=256M retries=3 time=30m
set -euo pipefail
DC=\${DC_ROOT:-/dc}
tmp=\$(mktemp -d); trap 'rm -rf \$tmp' EXIT
awk -v n=\$DC_COUNT -v i=\$DC_INDEX 'NR % n == i' \$DC/data/demo/list > \$tmp/mine
cd \$DC/data/demo/src
echo "counting \$(wc -l < \$tmp/mine) files"
\$DC/data/demo/count \$tmp/mine > \$tmp/part
cat \$tmp/part > \$DC/kv/parts/\$DC_INDEX
echo "stored \$(wc -l < \$tmp/part) words"
echo "task \$DC_INDEX on \$DC_NODE: \$(wc -l < \$tmp/part) words in \$(wc -l < \$tmp/mine) files" >> \$DC/topics/demo/log

# Under the lock: whoever finds all the parts there and no merge done yet, merges.
exec 9> \$DC/lock/merge
flock 9
if [ \$(ls \$DC/kv/parts | wc -l) = \$DC_COUNT ] && [ ! -e \$DC/lock/merged ]; then
	echo "merging \$DC_COUNT parts"
	cat \$DC/kv/parts/* | awk -F'\t' '{ n[\$1] += \$2 } END { for (w in n) print w "\t" n[w] }' > \$DC/kv/words/.dc/load
	echo "\$DC_NODE" > \$DC/lock/merged
	echo "merged by task \$DC_INDEX on \$DC_NODE" >> \$DC/topics/demo/log
fi
SH
cat "$work/words.sh"
submitted=$(date -u +%FT%TZ)
run "cp $work/words.sh $DC/jobs/new"

if [ "$VICTIM" != 0 ]; then
	say "4. Halfway, kill -9 node $VICTIM."
	deadline=$((SECONDS + 900))
	until [ "$(grep -c '^task' "$DC/topics/demo/log" || true)" -ge $((TASKS / 2)) ]; do
		if [ $SECONDS -gt $deadline ] || grep -qxE 'phase (failed|stopped)' "$DC/jobs/words/status"; then
			cat "$DC"/jobs/words/{ps,why,log} >&2
			echo "demo: the job did not get halfway" >&2
			exit 1
		fi
		sleep 0.2
	done
	run "cat $DC/topics/demo/log"
	killed=1
	run "$dcctl local kill $VICTIM --dir $DIR"
fi

say "5. Wait for the job; its lost tasks run again elsewhere."
run "cat $DC/jobs/words/wait"
run "cat $DC/topics/demo/log"
run "cat $DC/lock/merged"

say "6. The same count on this machine with coreutils, and the comparison."
(cd "$SRC" && "$work/count" "$work/list") >"$work/want"
run "exec 3<> $DC/kv/words/.dc/scan; echo 'format=tsv' >&3; cat <&3 > $work/got; exec 3>&-"
LC_ALL=C sort -o "$work/got" "$work/got"
cut -f1,2 "$work/got" >"$work/got2"
if ! cmp "$work/want" "$work/got2"; then
	diff "$work/want" "$work/got2" | head -20
	echo "demo: the cluster's count differs" >&2
	exit 1
fi
commonest=$(awk -F'\t' '$2 > most { most = $2; word = $1 } END { print word }' "$work/want")
[ -z "$commonest" ] || run "cat $DC/kv/words/$commonest; echo"
if [ -n "$killed" ]; then
	run "$dcctl local start $VICTIM --dir $DIR"
	killed=
	run "$dcctl status --dir $DIR"
fi
say "Equal: $(wc -l <"$work/want") words, $(awk -F'\t' '{ s += $2 } END { print s }' "$work/want") in all."

say "7. Which task was the slowest, what did it say, and where did its time go?"
# The first line of a task's trace has its node, its duration and its name, and a later one says when it started. A node
# may still have the traces of an earlier run.
recent="/^task / { task = \$0 } /^# trace / && \$NF >= \"${submitted%Z}\" { print task }"
traces="$DC/trace/job/words/{0..$((TASKS - 1))}"
run "grep -hsE '^(task|# trace) ' $traces | awk '$recent' | tr -s ' ' | sort -k4,4rn | tee $work/tasks || true"
if ! read -r _ _ _ _ slowest _ <"$work/tasks"; then
	echo "demo: no task has a trace; do the daemons run with --trace off?" >&2
	exit 1
fi
slowest=${slowest%,}
if [ "$(wc -l <"$work/tasks")" -lt "$TASKS" ]; then
	say "Traces are in memory, so those of the tasks that had finished on a killed node are gone."
fi
say "Task $slowest took longest. Its log:"
run "echo 'job=words since=$submitted' | $dcctl call $DC/log/.dc/query | grep ' job:$slowest '" ||
	say "The log has no line of that task."
say "Its slowest calls to /dc, and the steps of the first:"
if run "cat $DC/trace/job/$slowest > $work/trace" && grep -q '^  mount ' "$work/trace"; then
	run "grep '^  mount ' $work/trace | sort -k4,4rn | sed -n 1,5p | tee $work/calls"
	id=$(awk 'NR == 1 { print $NF }' "$work/calls")
	run "awk '!/^    / { show = /$id/ } show && n++ < 20' $work/trace"
else
	say "None of them was slow, and newer calls have replaced them in the node's memory."
fi
if [ -z "$started_here" ] && [ -n "$DIR" ] && url=$($dcctl local web --dir "$DIR" 2>/dev/null); then
	say "The job's plots stay at $url/#/plots?job=words"
fi
say "Cleaning up."
