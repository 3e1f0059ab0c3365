# The work of two weeks. It leaves as much live data as it found.

log_in
echo "$fortnight" | tee data/live/fortnight "kv/sessions/$fortnight" kv/prices/tea lock/leader >/dev/null
echo "$fortnight" >"data/bin/$fortnight"
rm "data/bin/$fortnight"
echo "$fortnight" >>topics/events/log
read -r id message <topics/events/groups/busy/take
gives "$fortnight" echo "$message"
echo "$id" >topics/events/groups/busy/ack
echo "fortnight $fortnight" >>log/all
submit <<<"{name: batch-$fortnight, command: [echo, done]}"
finish "batch-$fortnight"

# Sweeps sleep on the monotonic clock, which does not jump. A new leader sets their timers again.
if (((jumps - fortnight) % 6 == 0)); then
	for group in kv/0 lock topic/0 jobs; do
		leader=$(dcctl group ls | awk -v group=$group '$1 == group { print $4 }')
		eventually dcctl group move $group --leader "node$((${leader: -1} % 3 + 1))"
	done
fi

eventually has_run
eventually is_backed_up
eventually calm
echo $((fortnight + 1)) >data/live/next
