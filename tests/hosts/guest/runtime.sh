# The daemon tries crun by itself. After an update that breaks it, the doctor says so and tasks wait.
eventually says 'a trial container has run' journalctl "_PID=$(systemctl show -P MainPID dcd)"
mv /usr/bin/crun crun
trap '[ ! -e crun ] || mv crun /usr/bin/crun' EXIT
cp /bin/false /usr/bin/crun
eventually says 'a trial container has failed: .*crun' findings images
echo "{name: planned, image: $IMAGE, command: [date]}" >spec
eventually says 'images' dcctl job plan spec
start waits "image: $IMAGE" true
eventually says 'images' cat /dc/jobs/waits/why
mv crun /usr/bin/crun
same "$(timeout 300 cat /dc/jobs/waits/wait)" succeeded
same "$(findings images)" ''
