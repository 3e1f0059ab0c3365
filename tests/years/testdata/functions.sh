# Every script begins with this file. It runs as root in the top directory of a mount, and stops at the first failure.

set -eE -o pipefail
trap 'echo "${BASH_SOURCE[0]##*/}:$LINENO: failed: $BASH_COMMAND" >&2; head -3 "$DC_MOUNT/.dc/errors" >&2' ERR
cd "$DC_MOUNT"

# eventually COMMAND...: repeat the command until it succeeds.
eventually() {
	local deadline=$((SECONDS + timeout)) said
	until said=$("$@" 2>&1); do
		((SECONDS < deadline)) || { echo "gave up waiting for: $*: $said" >&2 && return 1; }
		sleep 0.1
	done
}

# gives TEXT COMMAND...: succeed if that is the command's output, with its words joined by spaces.
gives() {
	local got=$("${@:2}" | xargs)
	[ "$got" = "$1" ] || { echo "${*:2}: got '$got', want '$1'" >&2 && false; }
}

# prints PATTERN COMMAND...: succeed if the command's output has a line that matches, whatever its exit status.
prints() {
	local got=$("${@:2}" 2>&1 || true)
	grep -qE "$1" <<<"$got" || { echo "${*:2}: no '$1' in: $got" >&2 && false; }
}

# at_most N COMMAND...: succeed if the command prints at least one line, and at most N.
at_most() {
	local got=$("${@:2}")
	[ "$got" ] && (($(wc -l <<<"$got") <= $1)) || { echo "${*:2}: not 1 to $1 lines: $got" >&2 && false; }
}

fails() { ! "$@" 2>/dev/null; }

ada() { HOME=$top/ada setpriv --reuid 61001 --regid 61001 --clear-groups "$@"; }

log_in() { eventually dcctl login operator --key "$top/operator.key" --for 1h; }

log_in_ada() { ada dcctl login ada --key "$top/ada/key" --for 1h >/dev/null; }

submit() { "$@" dcctl job run - >/dev/null; }

finish() { gives succeeded cat "jobs/$1/wait"; }

# has_run: succeed if the cron job has run in this fortnight.
has_run() { grep -qx "$fortnight" data/reports/seen; }

# is_backed_up: succeed if a scheduled backup has begun in this fortnight, and has succeeded.
is_backed_up() {
	dcctl backup schedule --json |
		jq -e --argjson now "$now" '., (.last_run | .state == "succeeded" and (.began | sub("\\.\\d+"; "") | fromdate) > $now - 3600)'
}

# calm: succeed if there is no alert, except about the drive of the machine that runs the test.
calm() {
	local alerts
	alerts=$(<metrics/alerts) && ! grep -v -e '^warning disk-filling ' -e '^$' <<<"$alerts"
}
