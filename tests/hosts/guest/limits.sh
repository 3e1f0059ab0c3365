# Tasks get the unit's limits, and may ask for more.
script='echo $(ulimit -Sn) $(ulimit -Hn) $(ulimit -Sl) $(ulimit -Hl)'
for way in plain: "image:image: $IMAGE"; do
	same "$(run "default-${way%%:*}" "${way#*:}" "$script")" '65536 1048576 8192 unlimited'
	same "$(run "raised-${way%%:*}" "ulimits: {nofile: 1000000, memlock: unlimited}, ${way#*:}" "$script")" \
		'1000000 1000000 unlimited unlimited'
done
