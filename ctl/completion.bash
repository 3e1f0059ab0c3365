# Completion of dcctl for bash, printed by `dcctl completion bash`.

# _dcctl_choices START sets choices to what may follow START, and fails if no command starts that way.
_dcctl_choices() {
	case $1 in
	# COMMANDS
	*) return 1 ;;
	esac
}

_dcctl() {
	local current=${COMP_WORDS[COMP_CWORD]} start= is_value= word choices kind flag cluster=()
	COMPREPLY=()
	_dcctl_choices ''
	for word in "${COMP_WORDS[@]:1:COMP_CWORD-1}"; do
		case $is_value$word in
		--) return ;;
		--dir | --mount) is_value=1 flag=$word ;;
		=) is_value=1 flag= ;;
		1=) ;; # bash splits --dir=D into three words
		-* | help) ;;
		*)
			if [[ $is_value ]]; then
				[[ -z $flag ]] || cluster+=("$flag" "$word")
			elif _dcctl_choices "$start$word"; then
				start+="$word "
			else
				kind= # the name has been given
			fi
			is_value=
			;;
		esac
	done
	[[ -z $is_value ]] || return 0
	for word in "${choices[@]%%:*}"; do
		if [[ $word == "$current"* && ($word != -* || $current == -*) ]]; then COMPREPLY+=("$word"); fi
	done
	[[ $kind && $current != -* ]] || return 0
	while IFS= read -r word; do
		printf -v word %q "$word" # names are other users' text
		if [[ $word == "$current"* ]]; then COMPREPLY+=("$word"); fi
	done < <("${COMP_WORDS[0]}" "${cluster[@]}" completion --names "$kind" 2>/dev/null)
}

complete -o default -F _dcctl dcctl
