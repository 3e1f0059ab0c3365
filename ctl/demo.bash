# The script of `dcctl demo`: the main job on real input, across all five trees, with a node killed in the middle. Every
# line that it prints with `$` in front is the command being run, in a form to retype.
#
# dcctl    the path of dcctl
# DIR      the directory of the running local cluster that is mounted at DC; empty if there is none
# DC       the mount; if no cluster is there, or if it is empty, the script starts one and removes it at the end
# SRC      the tree to count; if it is empty, text files of /usr/share
# TASKS    about how many mappers the job has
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
	[ -d "$DC/kv/words" ] && echo drop >"$DC/kv/words/.dc/ctl" 2>/dev/null
	[ -d "$DC/topics/demo" ] && echo drop >"$DC/topics/demo/.dc/ctl" 2>/dev/null
	rm -f "$DC/lock/words" 2>/dev/null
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

# The mapper prints the words of 2 to 40 letters, in lowercase. The job and the check use the same.
words="tr -cs A-Za-z '\\n' | tr A-Z a-z | awk 'length > 1 && length <= 40'"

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
for name in data/demo jobs/words kv/words topics/demo lock/words; do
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
run "sed 's|^|src/|' $work/list > $DC/data/demo/list"

say "2. A table for the counts, and a topic for progress."
run "mkdir $DC/kv/words $DC/topics/demo"

say "3. A map/reduce job with about $TASKS mappers, which run where their input is stored."
bytes=$(cd "$SRC" && xargs -d '\n' cat <"$work/list" | wc -c)
cat >"$work/words.yaml" <<YAML
name: words
type: mapreduce
input-list: /dc/data/demo/list
split: $((bytes / TASKS * 21 / 20 / 1024 + 1))K
map: |
  echo "split \$DC_INDEX begins on \$DC_NODE" >> \$DC_ROOT/topics/demo/log
  $words
reduce: uniq -c
reducers: 3
parallel: 6
output: /dc/data/demo/counts
YAML
cat "$work/words.yaml"
job_status() { sed -n "s/^$1 //p" "$DC/jobs/words/status"; }
submitted=$(date -u +%FT%TZ)
run "$dcctl job run --mount $DC $work/words.yaml"

if [ "$VICTIM" != 0 ]; then
	say "4. Halfway, kill -9 node $VICTIM."
	deadline=$((SECONDS + 900))
	until [ "$(job_status succeeded)" -gt $(($(job_status splits) / 2)) ]; do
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
run "ls -l $DC/data/demo/counts"

say "6. The same pipeline on this machine, and the comparison, byte for byte."
run "(export LC_ALL=C; cd $(printf %q "$SRC"); xargs -d '\\n' cat | $words | sort | uniq -c) < $work/list > $work/want"
if ! run "cat $DC/data/demo/counts/part-* | cmp - $work/want"; then
	echo "demo: the cluster's count differs" >&2
	exit 1
fi
say "Load the counts into the table, under a lock."
run "flock $DC/lock/words awk '{ print \$2 \"\\t\" \$1 }' $DC/data/demo/counts/part-* > $DC/kv/words/.dc/load"
commonest=$(awk '$1 > most { most = $1; word = $2 } END { print word }' "$work/want")
[ -z "$commonest" ] || run "cat $DC/kv/words/$commonest; echo"
if [ -n "$killed" ]; then
	run "$dcctl local start $VICTIM --dir $DIR"
	killed=
	run "$dcctl status --dir $DIR"
fi
say "Equal: $(wc -l <"$work/want") words, $(awk '{ s += $1 } END { print s }' "$work/want") in all."

say "7. Which task was the slowest, what did it say, and where did its time go?"
# The first line of a task's trace has its node, its duration and its name, and a later one says when it started. A node
# may still have the traces of an earlier run.
recent="/^task / { task = \$0 } /^# trace / && \$NF >= \"${submitted%Z}\" { print task }"
tasks=$(($(job_status desired) - 1)) # without task 0, which only plans
traces="$DC/trace/job/words/{1..$tasks}"
run "grep -hsE '^(task|# trace) ' $traces | awk '$recent' | tr -s ' ' | sort -k4,4rn | tee $work/tasks || true"
if ! read -r _ _ _ _ slowest _ <"$work/tasks"; then
	echo "demo: no task has a trace; do the daemons run with --trace off?" >&2
	exit 1
fi
slowest=${slowest%,}
if [ "$(wc -l <"$work/tasks")" -lt "$tasks" ]; then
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
