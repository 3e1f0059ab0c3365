# Signing in on the web listeners of a local cluster, with curl.

# as UID COMMAND runs a command as another local user.
as() {
	local uid=$1
	shift
	setpriv --reuid "$uid" --regid "$uid" --clear-groups "$@"
}

# signin NAME NODE LINK uses a link on a node, and keeps the token of the session in NAME.token.
signin() {
	curl -sS --fail-with-body -d "code=${3##*code=}" "$(dcctl local web "$2")/signin/link" > answer &&
		jq -r .token answer > "$1.token" || { cat answer; return 1; }
}

# once NAME NODE PATH [OPTION...] asks with the token in NAME.token.
once() { curl -sS -H "Authorization: Bearer $(cat "$1.token")" "$(dcctl local web "$2")$3" "${@:4}"; }

# get is once, but asks again if a busy machine has kept the node from confirming the session, or a read from its
# quorum. It never repeats a command that may have taken effect.
get() {
	local end=$((SECONDS + ${PATIENCE:-180})) status
	while status=$(once "$@" -o got -w '%{http_code}') || return; [ $SECONDS -lt $end ]; do
		[ "$status" = 503 ] || { [ $# = 3 ] && grep -q '"kind":"unavailable"' got; } || break
		sleep 0.2
	done
	cat got
}

# shows TEXT NAME NODE PATH succeeds if the answer contains the text.
shows() { once "${@:2}" > answer && grep -qF -- "$1" answer; }

# browse ARGUMENT... is curl with the provider's cookies. The page goes to page.html, and its address to the output.
browse() { curl -sS -L -b cookies -c cookies -o page.html -w '%{url_effective}' "$@"; }

# consent URL SUBJECT fills in the provider's two forms, and prints where that leads.
consent() { browse "$(browse "$1" -d prompt=login -d "login=$2" -d password=x)" -d prompt=consent; }

# approve URL SUBJECT answers a device flow as that subject, or refuses it if there is none.
approve() {
	local form answer=confirm
	[ -n "${2:-}" ] || answer=abort
	rm -f cookies
	browse "$1" > /dev/null
	form=(-d "xsrf=$(grep -oP 'name="xsrf" value="\K[^"]+' page.html)" -d "user_code=${1##*=}" -d "$answer=yes")
	form=$(browse "${1%%\?*}" "${form[@]}")
	[ $answer = abort ] || consent "$form" "$2" > /dev/null
}

# approving SUBJECT COMMAND... runs `dcctl login --oidc`, and approves at the address that it prints.
approving() {
	local pid
	: > asks
	"${@:2}" 2>> asks &
	pid=$!
	until grep -q ^http asks; do
		kill -0 $pid 2> /dev/null || break
		sleep 0.1
	done
	! grep -q ^http asks || approve "$(grep ^http asks)" "$1"
	wait $pid || { cat asks >&2; return 1; }
}
