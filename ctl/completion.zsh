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
	local start= is_value= word
	local -a choices
	_dcctl_choices ''
	for word in "${(@)words[2,CURRENT-1]}"; do
		case $is_value$word in
		--) choices=(); break ;;
		--dir | --mount) is_value=1 ;;
		-* | help) ;;
		*)
			[[ -z $is_value ]] && _dcctl_choices "$start$word" && start+="$word "
			is_value=
			;;
		esac
	done
	if [[ -n $is_value ]]; then
		_directories
		return
	elif [[ $PREFIX == -* ]]; then
		choices=("${(@M)choices:#-*}")
	else
		choices=("${(@)choices:#-*}")
	fi
	if (($#choices)); then _describe dcctl choices; else _files; fi
}

if [[ $funcstack[1] == _dcctl ]]; then _dcctl "$@"; else compdef _dcctl dcctl; fi
