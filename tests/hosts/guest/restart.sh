# systemctl restart keeps a task with its limit and its disk, and a file that is open on the host.
serve kept "image: $IMAGE, memory: 64M, volumes: {/d: {source: $WORK/disk, disk: 32M}}" true
inside kept 'echo same task >/tmp/mark; echo before >/d/file'
exec 3>$WORK/open
echo before >&3
daemon=$(systemctl show -P MainPID dcd)
systemctl restart dcd
[ "$(systemctl show -P MainPID dcd)" != "$daemon" ]
echo after >&3
exec 3>&-
eventually inside kept true
same "$(inside kept "echo after >>/d/file; sync /d/file; cat /tmp/mark /d/file $WORK/open /sys/fs/cgroup/memory.max" |
	xargs)" "same task before after before after $((64 << 20))"
