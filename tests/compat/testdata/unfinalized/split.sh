# With the gate shut, no slot is split.
if said=$(dcctl data split 0 20 2>&1); then
	exit 1
fi
grep -o 'dcctl upgrade finalize' <<<"$said"
