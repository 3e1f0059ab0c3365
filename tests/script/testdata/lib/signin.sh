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

# get NAME NODE PATH [OPTION...] asks with the token in NAME.token.
get() { curl -sS -H "Authorization: Bearer $(cat "$1.token")" "$(dcctl local web "$2")$3" "${@:4}"; }

# shows TEXT NAME NODE PATH succeeds if the answer contains the text.
shows() { get "${@:2}" > answer && grep -qF -- "$1" answer; }
