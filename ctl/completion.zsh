#compdef dcctl
# Completion of dcctl for zsh, printed by `dcctl completion zsh`.

# _dcctl_choices START sets choices to what may follow START, and fails if no command starts that way.
_dcctl_choices() {
	case $1 in
	# COMMANDS
	*) return 1 ;;
	esac
}

_dcctl() {
	local start= is_value= word kind flag
	local -a choices cluster names
	_dcctl_choices ''
	for word in "${(@)words[2,CURRENT-1]}"; do
		case $is_value$word in
		--) choices=() kind=; break ;;
		--dir | --mount) is_value=1 flag=$word ;;
		--dir=* | --mount=*) cluster+=("${(Q)word}") ;;
		-* | help) ;;
		*)
			if [[ -n $is_value ]]; then
				cluster+=("$flag" "${(Q)word}")
			elif _dcctl_choices "$start$word"; then
				start+="$word "
			else
				kind= # the name has been given
			fi
			is_value=
			;;
		esac
	done
	if [[ -n $is_value ]]; then
		_directories
		return
	elif [[ $PREFIX == -* ]]; then
		choices=("${(@M)choices:#-*}")
	elif [[ -n $kind ]]; then
		names=(${(f)"$("${words[1]}" "${cluster[@]}" completion --names "$kind" 2>/dev/null)"})
		compadd -a names
		return
	else
		choices=("${(@)choices:#-*}")
	fi
	if (($#choices)); then _describe dcctl choices; else _files; fi
}

if [[ $funcstack[1] == _dcctl ]]; then _dcctl "$@"; else compdef _dcctl dcctl; fi
