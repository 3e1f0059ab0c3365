# With the gate shut, no host key is made: a member of 0.13 would show it to workers.
if said=$(dcctl ssh start --port 0 2>&1) || [ -e data/.dc-ssh ]; then
	exit 1
fi
grep -o 'the SSH gateway needs the formats' <<<"$said"
