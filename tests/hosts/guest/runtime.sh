# The daemon tries the runtime by itself. After an update that breaks it, the doctor says so and tasks wait.
eventually says 'a trial container has run' journalctl "_PID=$(systemctl show -P MainPID dcd)"
program=$(command -v $runtime)
mv $program real
trap '[ ! -e real ] || mv real $program' EXIT
cp /bin/false $program
eventually says "a trial container has failed: .*$runtime" findings images
echo "{name: planned, image: $IMAGE, command: [date]}" >spec
eventually says 'images' dcctl job plan spec
start waits "image: $IMAGE" true
eventually says 'images' cat /dc/jobs/waits/why
mv real $program
same "$(timeout 300 cat /dc/jobs/waits/wait)" succeeded
same "$(findings images)" ''
