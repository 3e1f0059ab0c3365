# A task sees its memory limit, and is killed only above it.
for way in plain: "image:image: $IMAGE"; do
	keys="memory: 64M, ${way#*:}" fill='dd if=/dev/zero of=/dev/null count=1'
	same "$(run "small-${way%%:*}" "$keys" "$fill bs=16M; cat /sys/fs/cgroup/memory.max")" $((64 << 20))
	says 'out of memory' run "large-${way%%:*}" "$keys" "$fill bs=200M"
done
