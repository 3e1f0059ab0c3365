#compdef dcd
# Completion of dcd for zsh. The verbs and flags are those that its help lists.

if ((CURRENT == 2)); then
	compadd help $($words[1] help 2>/dev/null | sed -n 's/^  dcd \([a-z][a-z-]*\).*/\1/p')
elif [[ $PREFIX == -* && $words[2] =~ '^[a-z-]+$' && $words[2] != shim ]]; then
	# The flags are on the verb's own line, and in the sections whose heading names that verb or none.
	compadd -- $($words[1,2] --help 2>&1 | sed -nE "
		/^  dcd $words[2] /p
		/^flags(:| of.* ${words[2]}[ ,:])/,/^\$/s/^  (--[a-z-]+).*/\\1/p" | grep -oE -- '--[a-z-]+')
else
	_files
fi
