# The shell blocks of the README run, and the first prints what the README shows.
blocks() { sed -n "/^\`\`\`$1\$/,/^\`\`\`\$/{/^\`\`\`/!p}" /opt/hosts/README.md; }
(cd /dc && bash -ec "$(blocks sh)") >output
same "$(head -n "$(blocks text | wc -l)" output)" "$(blocks text)"
says '^ *[0-9]{4} the$' cat output
