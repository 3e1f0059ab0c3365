# Completion of dcd for bash. The verbs and flags are those that its help lists.

_dcd() {
	local current=${COMP_WORDS[COMP_CWORD]} words=
	if ((COMP_CWORD == 1)); then
		words="help $("${COMP_WORDS[0]}" help 2>/dev/null | sed -n 's/^  dcd \([a-z][a-z-]*\).*/\1/p')"
	elif [[ $current == -* && ${COMP_WORDS[1]} =~ ^[a-z-]+$ && ${COMP_WORDS[1]} != shim ]]; then
		# The flags are on the verb's own line, and in the sections whose heading names that verb or none.
		words=$("${COMP_WORDS[@]:0:2}" --help 2>&1 | sed -nE "
			/^  dcd ${COMP_WORDS[1]} /p
			/^flags(:| of.* ${COMP_WORDS[1]}[ ,:])/,/^\$/s/^  (--[a-z-]+).*/\\1/p" |
			grep -oE -- '--[a-z-]+' | sort -u)
	fi
	mapfile -t COMPREPLY < <(compgen -W "$words" -- "$current")
}

complete -o default -F _dcd dcd
