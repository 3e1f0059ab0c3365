# exec returns with its command, although crun would wait for what that has left running.
for way in plain: 'docker:docker: true'; do
	job=${way%%:*}
	serve $job "image: $IMAGE, ${way#*:}" true
	same "$(inside $job 'sleep 7777 >/dev/null 2>&1 & echo left; exit 7' || echo $?)" $'left\n7'
	pgrep -fx 'sleep 7777'
	same "$(echo input | dcctl job exec --stream $job 0 cat)" input
	says 'not found' dcctl job exec $job 0 missing

	# The command ends with its caller.
	for flag in -T --stream; do
		dcctl job exec $flag $job 0 sleep 8888 &
		eventually pgrep -fx 'sleep 8888'
		kill $!
		eventually says '^0$' pgrep -cfx 'sleep 8888'
	done
done
